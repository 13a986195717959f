//! A group as one step of a sequence.

use std::sync::Arc;

use crate::api::engine;
use crate::cli::args::Verb;
use crate::cli::folder::Sequence;
use crate::cli::survey::Survey;
use crate::cli::{Context, Failure};
use crate::migration::Migration;

/// A group, and the positions of its members in the sequence.
#[derive(Clone)]
pub(super) struct Unit {
    pub group: Arc<Migration>,
    pub positions: Vec<usize>,
    pub is_reversible: bool,
}

impl Unit {
    /// The stored group of the migration at a position. Its members get their present paths.
    pub fn stored(
        sequence: &Sequence,
        survey: &Survey,
        at: usize,
        context: &Context,
    ) -> Result<Option<Self>, Failure> {
        let id = &sequence.ids[at];
        let is_member = survey.standings[at].as_ref().is_some_and(|one| one.group.is_some());
        let stored = if is_member { engine::group::of_member(&context.db, id)? } else { None };
        let Some((stored, roster)) = stored.as_ref().and_then(|one| Some((one, one.roster()?)))
        else {
            return Ok(None);
        };

        let mut files: Vec<_> = stored.members().iter().map(|member| member.file.clone()).collect();
        let mut positions = Vec::new();
        for file in &mut files {
            if let Some(at) = sequence.position(file.id.as_str()) {
                match &sequence.items[at].migration {
                    Ok(own) if file.is_sealed() && own.digest == file.digest => {
                        file.clone_from(own);
                    }
                    _ => file.path.clone_from(&sequence.items[at].path),
                }
                positions.push(at);
            }
        }
        if context.args.verb == Verb::Rollback && positions.len() < files.len() {
            engine::group::check_is_whole(&context.db, id)?;
        }

        let group = Migration::group(stored.id.clone(), &Vec::from_iter(&files), roster.joining)?;
        Ok(Some(Self { group: Arc::new(group), positions, is_reversible: false }))
    }
}
