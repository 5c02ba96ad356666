"""Work at MetadataService: ``qunfs bench nfs``, ``postmark --direct`` and ``creates``."""
