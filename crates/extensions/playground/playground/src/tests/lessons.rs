//! The lessons as golden scripts.

use std::{error::Error, fmt::Write};

use goldenscript::{Block, Command, Context, Runner};
use serde_json::Value;

use super::{get, items, path, text};
use crate::{
    entry::voters_text,
    lesson::{LESSONS, Player},
};

#[derive(Default)]
struct Script(Player);

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        self.0.command(&command.to_string())?;
        Ok(String::new())
    }

    /// The block's events, and each node's state.
    fn end_block(&mut self, _: &Block) -> Result<String, Box<dyn Error>> {
        let world = &mut self.0.world;
        assert_eq!(world.violation, None);
        let mut output = String::new();
        let trace = Value::from(world.trace.take().unwrap_or_default().finish(0, None));
        world.begin_trace();
        for step in items(&trace["steps"]) {
            let replies = items(&step["replies"]).iter().filter_map(Value::as_str);
            for sentence in text(&trace, &step["event"]).into_iter().chain(replies) {
                assert!(!sentence.starts_with("Nothing happens"), "{sentence}");
                writeln!(output, "{} ms: {sentence}", step["at"])?;
            }
        }
        for node in &world.nodes {
            let state = node.view().map_or("Down".to_owned(), |view| {
                let voters = voters_text(view.membership);
                format!("{:?} term={} commit={} voters={voters}", view.role, view.term, view.commit)
            });
            let log: Vec<_> = node.log.iter().map(ToString::to_string).collect();
            writeln!(output, "{} {state} log=[{}]", node.id, log.join(" "))?;
        }
        Ok(output)
    }
}

#[test]
fn lessons_do_what_their_scripts_show() {
    for lesson in LESSONS {
        let file = path(&format!("lessons/{}.txt", lesson.name));
        goldenscript::run(&mut Script::default(), file)
            .unwrap_or_else(|error| panic!("{}: {error}", lesson.name));
    }
}

#[test]
fn run_of_a_lesson_replays_it() {
    for lesson in LESSONS {
        let recorded = get(&format!("/lessons/{}", lesson.name));
        let run = recorded["run"].as_str().unwrap();
        let start = &recorded["base"]["at"];
        let played = get(&format!("/run?{run}&after={start}&until={}", recorded["end"]));
        for part in ["base", "steps", "texts"] {
            assert_eq!(recorded[part], played[part], "{}", lesson.name);
        }
    }
}

#[test]
fn course_shows_no_pre_vote_before_it_explains_them() {
    for lesson in LESSONS.iter().take_while(|lesson| lesson.name != "pre-vote") {
        let recorded = get(&format!("/lessons/{}", lesson.name)).to_string().to_lowercase();
        for word in ["prevote t", "pre-vote", "pre-candidate"] {
            assert!(!recorded.contains(word), "{}: {word}", lesson.name);
        }
    }
}

#[test]
fn endings_of_figure_8_begin_with_the_same_run() {
    let second = get("/lessons/figure-8-commit");
    let fork = &second["base"]["at"];
    let first = get("/lessons/figure-8");
    assert!(items(&first["chapters"]).iter().any(|chapter| chapter["end"] == *fork));
    let run = first["run"].as_str().unwrap();
    assert_eq!(get(&format!("/run?{run}&after={fork}"))["base"], second["base"]);
}

#[test]
fn false_claim_fails_its_lesson() {
    let mut player = Player::default();
    assert_eq!(player.command("expect not leader 1"), Ok(()));
    assert_eq!(player.command("expect leader 1").unwrap_err(), "`expect leader 1` fails at 0 ms");
}

/// Each of these lessons says what would be lost without its rule.
#[cfg(feature = "mutants")]
#[test]
fn lessons_lose_a_committed_write_without_their_rule() {
    for (name, bug) in [("stale-log", "core-5"), ("figure-8", "core-8")] {
        let script = LESSONS.iter().find(|lesson| lesson.name == name).unwrap().script;
        let script = script.replace("\ncluster ", &format!("\ncluster bug={bug} "));
        let blocks = script.split("\n\n").map(str::lines);
        let lines = blocks.flat_map(|lines| lines.take_while(|line| *line != "---"));
        let mut commands = lines.filter(|it| !it.starts_with('#') && !it.starts_with("expect "));
        let mut player = Player::default();
        assert!(commands.any(|command| player.command(command).is_err()), "{name}");
        assert_eq!(player.world.violation.unwrap().property, "Leader completeness", "{name}");
    }
}
