"""The only folder that knows the insides of pyfuse3 and libfuse, and the form of the kernel's messages."""
