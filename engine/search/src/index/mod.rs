//! An index: its definition and statistics, which all cores share, and its part in each shard.
//!
//! The definition changes only under a loan of all shards. Its mutexes are therefore never contended, except the one
//! for the last indexing error, which is skipped if it is.

mod contents;
mod cursors;
mod execution;
mod imported;
mod part;
mod scan;
mod slots;

use std::any::Any;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use interface::CommandError;
use keyspace::{CoreSet, Coverage, Index, IndexPart, Items, QueryCounts, Shards};

pub use self::cursors::{CURSORS_MAX, Cursor, Cursors};
pub use self::execution::Execution;
pub use self::part::Part;
use crate::args::{Args, Result, require};
use crate::document::{self, Chunks};
use crate::schema::Schema;

/// The first byte of a saved definition.
const FORMAT: u8 = 1;
/// The most bytes of the arguments that define an index.
const DEFINITION_BYTES_MAX: usize = 256 * 1024;

pub const DROPPED: CommandError = CommandError::text("ERR the index was dropped during the command");

pub struct SearchIndex {
    name: Box<[u8]>,
    coverage: Coverage,
    definition: Mutex<Definition>,
    pub cursors: Mutex<Cursors>,
    /// The memory of its queries and cursors.
    pub query_bytes: Arc<AtomicUsize>,
    /// The `Document::serial` of the latest write.
    pub last_serial: AtomicU64,
    /// The documents that could not be indexed, and the key and the error of the last.
    pub failure_count: AtomicU64,
    pub last_failure: Mutex<Option<(Vec<u8>, CommandError)>>,
    queries: [AtomicU64; 3],
}

pub struct Definition {
    pub schema: Arc<Schema>,
    pub aliases: Vec<Vec<u8>>,
    /// The arguments of FT.CREATE after the name, and then those of each FT.ALTER, as chunks of chunks.
    commands: Vec<u8>,
}

impl SearchIndex {
    /// Parses the arguments of FT.CREATE after the name.
    pub fn new(name: &[u8], args: Args<'_>) -> Result<SearchIndex> {
        let mut definition =
            Definition { commands: with_command(&[], args)?, schema: Schema::parse(args)?.into(), aliases: Vec::new() };
        definition.commands.shrink_to_fit();
        Ok(SearchIndex {
            name: name.into(),
            coverage: definition.schema.coverage.clone(),
            definition: Mutex::new(definition),
            cursors: Mutex::default(),
            query_bytes: Arc::default(),
            last_serial: AtomicU64::new(0),
            failure_count: AtomicU64::new(0),
            last_failure: Mutex::new(None),
            queries: Default::default(),
        })
    }

    /// The inverse of `Index::save`. It also takes the reply of Redis to FT.INFO.
    pub fn load(saved: &[u8]) -> std::result::Result<Arc<dyn Index>, String> {
        if saved.starts_with(b"*") {
            let words = imported::arguments(saved).ok_or("its FT.INFO has an unknown layout")?;
            let words = Vec::from_iter(words.iter().map(Vec::as_slice));
            return Ok(Arc::new(SearchIndex::new(words[0], Args(&words[1..])).map_err(|it| it.as_str().to_owned())?));
        }
        let mut chunks = Chunks(saved.strip_prefix(&[FORMAT]).ok_or("a newer version has written it")?);
        let (name, aliases) = chunks.next().zip(chunks.next()).ok_or("it is damaged")?;
        let mut commands = chunks.map(|command| Vec::from_iter(Chunks(command)));
        let text = |error: CommandError| format!("{}: {}", crate::args::quoted(name), error.as_str());
        let index = SearchIndex::new(name, Args(&commands.next().unwrap_or_default())).map_err(text)?;
        commands.try_for_each(|fields| index.add_fields(Args(&fields), true)).map_err(text)?;
        index.definition().aliases = Chunks(aliases).map(Vec::from).collect();
        Ok(Arc::new(index))
    }

    /// The indexes of a keyspace.
    pub fn all(shards: &Shards, keyspace: item::Keyspace) -> impl Iterator<Item = Arc<SearchIndex>> {
        shards.indexes(keyspace).filter_map(|index| (Arc::clone(index) as Arc<dyn Any + Send + Sync>).downcast().ok())
    }

    pub fn definition(&self) -> MutexGuard<'_, Definition> {
        locked(&self.definition)
    }

    pub fn schema(&self) -> Arc<Schema> {
        Arc::clone(&self.definition().schema)
    }

    /// Adds the fields of an FT.ALTER to the definition. The parts have to be told.
    pub fn add_fields(&self, args: Args<'_>, skips_known: bool) -> Result<()> {
        let mut definition = self.definition();
        let (commands, mut schema) = (with_command(&definition.commands, args)?, Schema::clone(&definition.schema));
        schema.add_fields(args, skips_known)?;
        if schema.fields.len() > definition.schema.fields.len() {
            (definition.commands, definition.schema) = (commands, Arc::new(schema));
        }
        Ok(())
    }

    /// Calls `each` with its parts on all held cores. Returns the cores on which it then has work.
    pub fn visit(&self, shards: &mut Shards, mut each: impl FnMut(&mut Part, &Items<'_>)) -> Result<CoreSet> {
        let mut each = |part: &mut dyn IndexPart, items: &Items<'_>| {
            each((part as &mut dyn Any).downcast_mut().expect("an index has its own parts"), items);
        };
        shards.visit_index(self, &mut each).ok_or(DROPPED)
    }

    pub fn count_query(&self, has_failed: bool, us: u64) {
        self.queries
            .iter()
            .zip([1, has_failed.into(), us])
            .for_each(|(total, more)| _ = total.fetch_add(more, Relaxed));
    }
}

impl Index for SearchIndex {
    fn name(&self) -> &[u8] {
        &self.name
    }

    fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// `FORMAT`, a chunk with the name, a chunk of chunks with the aliases, and `Definition::commands`.
    fn save(&self) -> Vec<u8> {
        let (definition, mut saved, mut aliases) = (self.definition(), vec![FORMAT], Vec::new());
        definition.aliases.iter().for_each(|alias| document::push_chunk(&mut aliases, &[alias]));
        [&self.name[..], &aliases].iter().for_each(|chunk| document::push_chunk(&mut saved, &[chunk]));
        [saved, definition.commands.clone()].concat()
    }

    fn new_part(self: Arc<Self>, can_evict: bool) -> Box<dyn IndexPart> {
        Box::new(Part::new(self, !can_evict))
    }

    fn queries(&self) -> QueryCounts {
        let [count, failed, total_us] = self.queries.each_ref().map(|it| it.load(Relaxed));
        QueryCounts { count, failed, total_us }
    }
}

pub fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn with_command(commands: &[u8], args: Args<'_>) -> Result<Vec<u8>> {
    let bytes = commands.len() + args.0.iter().map(|arg| 1 + arg.len()).sum::<usize>();
    require(bytes <= DEFINITION_BYTES_MAX, || {
        format!("ERR the index definition exceeds {DEFINITION_BYTES_MAX} bytes")
    })?;
    let (mut commands, mut command) = (commands.to_vec(), Vec::new());
    args.0.iter().for_each(|arg| document::push_chunk(&mut command, &[arg]));
    document::push_chunk(&mut commands, &[&command]);
    Ok(commands)
}
