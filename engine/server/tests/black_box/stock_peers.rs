//! Replication to and from Redis and Valkey.
