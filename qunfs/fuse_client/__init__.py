"""The FUSE front-end: translates the kernel's requests for the metadata service and the file layer."""
