//! `failover why`, `failover history` and `failover explain`.

use std::path::Path;

use ha_failover::operate::{self, Eligibility};
use ha_failover::{Cluster, Code, Error, ErrorKind, Result, exit};
use tools::drill::picture::Picture;

use crate::documents::Document;
use crate::output::Output;
use crate::{agent, drill};

pub(crate) fn why(
    cluster: &Cluster,
    resource: &str,
    node: Option<&str>,
    output: &Output,
) -> Result<u8> {
    let node = node.unwrap_or(cluster.name());
    let controller = agent::says(cluster.placement().resource(resource)?, cluster.name());
    if let Some(controller) = controller.filter(|_| node == cluster.name()) {
        output.say(&agent::line(resource, &controller));
    }
    let eligibility = operate::why(cluster, resource, Some(node))?;
    let (text, findings) = match &eligibility {
        Eligibility::Serves => (format!("{resource} is active on {node}"), &[][..]),
        Eligibility::CouldServe => (format!("{node} is ready to take over {resource}"), &[][..]),
        Eligibility::CannotServe(refusal) => (
            format!("{node} cannot take over {resource}:"),
            &refusal.findings[..],
        ),
    };
    output.json(&Document::Why {
        resource,
        node,
        serves: eligibility == Eligibility::Serves,
        findings,
    });
    output.say(&text);
    for finding in findings {
        output.say(&format!("  {finding}"));
    }
    Ok(if findings.is_empty() {
        exit::DONE
    } else {
        exit::REFUSED
    })
}

pub(crate) fn history(
    cluster: &Cluster,
    resource: &str,
    svg: Option<&Path>,
    output: &Output,
) -> Result<u8> {
    let (node, operations) = (cluster.name(), &cluster.node(resource)?.history()?);
    if let Some(path) = svg {
        let timeline = Picture::of_past(node, resource, operations).ok_or_else(|| {
let text = format!("{node} has not started or stopped a container of {resource}: there is nothing to draw");
Error::new(ErrorKind::Usage, text).remedy("each node keeps its own history: try a peer")
})?;
        drill::draw(&timeline, path)?;
    }
    if operations.is_empty() {
        output.say(&format!(
            "{node} has run no operation on {resource}; each node keeps its own history"
        ));
    }
    output.json(&Document::History {
        resource,
        node,
        operations,
    });
    for operation in operations {
        output.say(&operation.to_string());
    }
    Ok(exit::DONE)
}

pub(crate) fn explain(text: &str, output: &Output) -> Result<u8> {
    let own = Code::ALL.iter().map(|code| (code.as_str(), code.meaning()));
    let all = Vec::from_iter(own.chain(tools::doctor::CODES.iter().copied()));
    let Some(&(code, meaning)) = all.iter().find(|(code, _)| *code == text) else {
        let codes = Vec::from_iter(all.iter().map(|(code, _)| *code)).join(", ");
        return Err(
            Error::new(ErrorKind::Usage, format!("there is no code `{text}`"))
                .remedy(format!("the codes are: {codes}")),
        );
    };
    output.json(&Document::Explain { code, meaning });
    let again = if tools::doctor::CODES.contains(&(code, meaning)) {
        "doctor"
    } else {
        "failover why RESOURCE NODE"
    };
    output.say(&format!("{code}: {meaning}\nThe complete message names the object and a remedy. `{again}` shows it again."));
    Ok(exit::DONE)
}
