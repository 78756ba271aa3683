//! Copies the search indexes of a Redis primary, whose snapshot has them in a private format.
//!
//! They are read after the snapshot began, so they may be newer. The stream repeats such changes in forms that do not
//! fail, such as `FT._CREATEIFNX`.

use cache::Primary;
use client::{Connection, Error};

use super::socket::PrimarySocket;
use super::{ReplicaLink, handshake};
use crate::persistence::distributor::Distributor;
use crate::replication::login::log_in;

impl ReplicaLink {
    /// Sends the definitions to the cores, and warns of each that is left out.
    pub(super) fn copy_indexes(&self, primary: &Primary, revision: u64, distributor: &mut Distributor) {
        if let Err(error) = self.try_copy_indexes(primary, revision, distributor) {
            tracing::warn!(
                "the primary's search indexes were not copied: {error}; allow masteruser FT._LIST and FT.INFO"
            );
        }
    }

    fn try_copy_indexes(&self, primary: &Primary, revision: u64, distributor: &mut Distributor) -> Result<(), Error> {
        let stream = handshake::connect(primary, &self.live, None)?;
        let mut link =
            Connection::new(PrimarySocket::new(stream, self.live.clone(), self.replica_role.clone(), revision));
        log_in(&mut link, &self.live)?;
        for name in link.call(["FT._LIST"])?.items().iter().filter_map(|name| name.as_bytes()) {
            link.send([b"FT.INFO", name]);
            link.flush()?;
            let (info, name) = (link.receive_raw()?, name.escape_ascii());
            match info
                .strip_prefix(b"-")
                .map_or_else(|| cache::load_index(info), |it| Err(it.trim_ascii().escape_ascii().to_string()))
            {
                Ok(index) => {
                    distributor.index(0, &index.save());
                    tracing::info!("copied the search index \"{name}\" from the primary, without its aliases");
                }
                Err(why) => tracing::warn!("skipped the primary's search index \"{name}\": {why}"),
            }
        }
        Ok(())
    }
}
