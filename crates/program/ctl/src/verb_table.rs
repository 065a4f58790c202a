//! Merges the verbs of extensions into a grammar, and finds the one that a command line names.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command, Subcommand, value_parser};

use crate::slot::{ABSENT, Footprint};

/// The position of an extension's verbs in completions and in the manual.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Before this verb of the core. Extensions with the same place follow the order of their list.
    Before(&'static str),
    /// As the last subcommands of this verb.
    Below(&'static str),
}

/// Adjacent verbs of one extension, and the function that runs them.
#[derive(Debug)]
pub struct VerbTable<Run> {
    place: Place,
    grammar: fn(Command) -> Command,
    has: fn(&str) -> bool,
    run: Run,
}

impl<Run> VerbTable<Run> {
    /// The verbs that `T` declares.
    pub const fn of<T: Subcommand>(place: Place, run: Run) -> Self {
        Self { place, grammar: T::augment_subcommands, has: T::has_subcommand, run }
    }

    /// The verbs' names, as a [`Footprint`] lists them.
    pub fn names(&self) -> Vec<String> {
        let name = |verb: Command| match self.place {
            Place::Before(_) => verb.get_name().to_owned(),
            Place::Below(parent) => format!("{parent} {}", verb.get_name()),
        };
        verbs_of(self.grammar).into_iter().map(name).collect()
    }
}

/// The verbs that the extensions add to one grammar.
pub(crate) struct AddedVerbs<Run: 'static> {
    pub(crate) tables: &'static [&'static VerbTable<Run>],
    /// Selects this grammar's verbs from those of an absent extension.
    pub(crate) absent: fn(&Footprint) -> &'static [&'static str],
}

impl<Run> AddedVerbs<Run> {
    /// Gives `root` the verbs of the `core`, and these.
    pub(crate) fn merge(&self, mut root: Command, core: fn(Command) -> Command) -> Command {
        for verb in verbs_of(core) {
            let is_before = |place| matches!(place, Place::Before(it) if it == verb.get_name());
            root = root.subcommands(self.verbs_at(&is_before)).subcommand(verb);
        }
        // A stub takes its verb's abbreviations too, so that they never select another verb.
        let top = self.absent_verbs().filter(|(_, path)| !path.contains(' '));
        root = root.subcommands(top.map(|(owner, name)| stub(owner, name)));
        let root = root.mut_subcommands(|parent| {
            let name = parent.get_name().to_owned();
            let added = self.verbs_at(&|place| matches!(place, Place::Below(it) if it == name));
            let stubs = self.absent_verbs().filter_map(|(owner, path)| {
                Some(stub(owner, path.split_once(' ').filter(|it| it.0 == name)?.1))
            });
            parent.subcommands(added).subcommands(stubs)
        });
        root.subcommand_required(true).arg_required_else_help(true)
    }

    /// The function for the verb in `matches`, and the matches from which its table is parsed;
    /// `None` for a verb of the core.
    ///
    /// # Errors
    /// The verb's extension is absent.
    pub(crate) fn find<'m>(
        &self,
        matches: &'m ArgMatches,
    ) -> anyhow::Result<Option<(&'static Run, &'m ArgMatches)>> {
        let Some((name, below)) = matches.subcommand() else { return Ok(None) };
        let inner = below.subcommand_name();
        let nested = self.tables.iter().find(|table| {
            matches!(table.place, Place::Below(it) if it == name) && inner.is_some_and(table.has)
        });
        if let Some(table) = nested {
            return Ok(Some((&table.run, below)));
        }
        let is_named = |path: &str| match path.split_once(' ') {
            Some((parent, verb)) => parent == name && Some(verb) == inner,
            None => path == name,
        };
        if let Some((owner, path)) = self.absent_verbs().find(|(_, path)| is_named(path)) {
            return Err(owner.refusal(path));
        }
        Ok(self.table_of(name).map(|table| (&table.run, matches)))
    }

    /// Whether `name` is a top-level verb of an extension, present or absent.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.table_of(name).is_some() || self.absent_verbs().any(|(_, path)| path == name)
    }

    fn table_of(&self, name: &str) -> Option<&'static VerbTable<Run>> {
        self.tables
            .iter()
            .copied()
            .find(|it| matches!(it.place, Place::Before(_)) && (it.has)(name))
    }

    fn verbs_at(&self, is_wanted: &dyn Fn(Place) -> bool) -> Vec<Command> {
        let tables = self.tables.iter().filter(|table| is_wanted(table.place));
        tables.flat_map(|table| verbs_of(table.grammar)).collect()
    }

    fn absent_verbs(&self) -> impl Iterator<Item = (&'static Footprint, &'static str)> {
        let verbs = self.absent;
        ABSENT.all().iter().flat_map(move |it| verbs(it).iter().map(move |path| (*it, *path)))
    }
}

/// The subcommands that `grammar` adds, without their positions: a new parent numbers them anew.
fn verbs_of(grammar: fn(Command) -> Command) -> Vec<Command> {
    let mut parent = grammar(Command::new("verbs"));
    parent.get_subcommands_mut().map(|verb| std::mem::take(verb).display_order(None)).collect()
}

/// A hidden verb that takes any arguments, so that the refusal comes before any usage error.
fn stub(owner: &Footprint, name: &'static str) -> Command {
    let words = Arg::new("words").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true);
    let words = words.value_parser(value_parser!(OsString));
    Command::new(name).about(owner.refusal(name).to_string()).hide(true).arg(words)
}
