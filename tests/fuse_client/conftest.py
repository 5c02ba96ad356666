from tests.support.fuse_mounts import frozen, m, mappable, mount, mounter, namespace, shared_mount, tmp_path

__all__ = ["frozen", "m", "mappable", "mount", "mounter", "namespace", "shared_mount", "tmp_path"]
