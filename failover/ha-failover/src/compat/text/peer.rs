//! Text in the events of 0.2.0 peers.

/// The container of a step. Release 0.2.0 names it only in the step's text.
pub(crate) fn container_of_step<'a>(step: &str, text: &'a str) -> Option<&'a str> {
    const STEPS: [&str; 5] = [
        "start-container",
        "await-ready",
        "announce",
        "stop-container",
        "verify-gone",
    ];
    let (_, rest) = text
        .split_once("container ")
        .filter(|_| STEPS.contains(&step))?;
    rest.split(' ').next()
}
