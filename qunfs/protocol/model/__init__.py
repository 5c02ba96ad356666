"""What clients and replicas share: quorums, histories, operations, classification, messages and their parsing."""
