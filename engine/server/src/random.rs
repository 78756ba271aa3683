//! Random numbers and IDs for files, replication streams and cluster nodes.

pub use origin::random;

/// A unique ID of 40 hexadecimal digits, the format of Redis's replication and node IDs.
pub fn random_name() -> String {
    format!("{:016x}{:016x}{:08x}", random(), random(), random() as u32)
}

/// 256 bits from the kernel, in hexadecimal.
pub fn random_secret() -> String {
    let random = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
    random.expect("Linux always has random bytes").expose().iter().map(|byte| format!("{byte:02x}")).collect()
}
