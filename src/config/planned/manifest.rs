//! Reads the flags, the variables and the memory limit of etcd from the manifest of its static pod.

use std::path::Path;

use notation::{Notation as _, Size};
use saphyr_parser::{Event, Parser};
use serde_json::Value;

use super::Launch;

const DEPTH_MAX: usize = 32;
const REMEDY: &str = "give etcd's flags after `--` instead";

pub(super) fn parse(yaml: &str) -> Result<Launch, String> {
    let pod = document(yaml)?;
    let found = list(&pod["spec"]["containers"]).find_map(|container| Some((container, flags(container)?)));
    let (container, flags) = found.ok_or_else(|| format!("this is no pod whose command is etcd; {REMEDY}"))?;
    let mut launch = Launch::default();
    for variable in list(&container["env"]) {
        let value = on_host(&expanded(text(&variable["value"]), &launch)?, &pod, container);
        if !value.is_empty() {
            launch.variables.insert(text(&variable["name"]).to_owned(), value);
        }
    }
    for word in flags {
        let word = expanded(word, &launch)?;
        let (flag, value) = word.split_at(word.find('=').map_or(0, |at| at + 1));
        launch.words.push(format!("{flag}{}", on_host(value, &pod, container)));
    }
    let memory = Size::read(text(&container["resources"]["limits"]["memory"])).ok();
    Ok(Launch { memory: memory.map(|size| size.0).filter(|bytes| *bytes > 0), ..launch })
}

/// Returns the arguments of a container that runs etcd.
fn flags(container: &Value) -> Option<impl Iterator<Item = &str>> {
    let mut words = list(&container["command"]).chain(list(&container["args"])).map(text);
    Path::new(words.next()?).ends_with("etcd").then_some(words)
}

/// Replaces each `$(NAME)`, as the kubelet does.
fn expanded(word: &str, launch: &Launch) -> Result<String, String> {
    let mut parts = word.split("$(");
    let mut whole = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once(')').unwrap_or((part, ""));
        let unknown = || format!("only the kubelet knows $({}); {REMEDY}", name.escape_debug());
        whole.extend([launch.variables.get(name).ok_or_else(unknown)?, rest]);
    }
    Ok(whole)
}

/// Translates a path in one of the container's volumes to the host's path. Any other value stays as it is.
fn on_host(value: &str, pod: &Value, container: &Value) -> String {
    let places = list(&container["volumeMounts"]).filter_map(|mount| {
        let inside = Path::new(value).strip_prefix(mount["mountPath"].as_str()?).ok()?;
        let volume = list(&pod["spec"]["volumes"]).find(|volume| volume["name"] == mount["name"])?;
        Some((inside, Path::new(volume["hostPath"]["path"].as_str()?).join(text(&mount["subPath"]))))
    });
    match places.min_by_key(|(inside, _)| inside.as_os_str().len()) {
        Some((inside, volume)) => volume.join(inside).components().as_path().display().to_string(),
        None => value.to_owned(),
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Parses the first document. Every scalar becomes a string.
fn document(yaml: &str) -> Result<Value, String> {
    // Each open list has its items here, and each open map its keys and values in turn.
    let mut open: Vec<Vec<Value>> = Vec::new();
    for event in Parser::new_from_str(yaml) {
        let value = match event.map_err(|error| format!("this is not YAML: {error}"))?.0 {
            _ if open.len() > DEPTH_MAX => return Err("this is nested deeper than any pod".to_owned()),
            Event::SequenceStart(..) | Event::MappingStart(..) => {
                open.push(Vec::new());
                continue;
            }
            Event::Scalar(text, ..) => Value::from(&*text),
            Event::SequenceEnd => Value::Array(open.pop().unwrap_or_default()),
            Event::MappingEnd => {
                let mut items = open.pop().unwrap_or_default().into_iter();
                std::iter::from_fn(|| Some((text(&items.next()?).to_owned(), items.next()?))).collect()
            }
            Event::Alias(_) => return Err(format!("aliases are not supported; {REMEDY}")),
            Event::StreamEnd => break,
            _ => continue,
        };
        match open.last_mut() {
            Some(parent) => parent.push(value),
            None => return Ok(value),
        }
    }
    Ok(Value::Null)
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: &str = "
spec:
  containers:
  - command: [backup]
  - command:
    - /usr/local/bin/etcd
    - --name=$(HOST)-1
    args: [--data-dir, /data, --cert-file=/data/pki/a.crt]
    env: [{name: HOST, value: db}]
    resources: {limits: {memory: 2Gi}}
    volumeMounts: [{name: data, mountPath: /data}, {name: pki, mountPath: /data/pki}]
  volumes:
  - {name: data, hostPath: {path: /var/lib/etcd}}
  - {name: pki, hostPath: {path: /etc/pki}}
";

    #[test]
    fn the_flags_of_a_pod_have_the_paths_of_its_host() {
        let launch = parse(POD).expect("valid");
        assert_eq!(launch.words, ["--name=db-1", "--data-dir", "/var/lib/etcd", "--cert-file=/etc/pki/a.crt"]);
        assert_eq!(launch.memory, Some(2 << 30));
    }

    #[test]
    fn a_file_that_does_not_show_the_flags_is_refused() {
        for (yaml, why) in [("", "no pod"), ("a: [", "not YAML"), (&POD.replace("$(HOST)", "$(IP)"), "knows $(IP)")] {
            assert!(parse(yaml).expect_err(why).contains(why), "{yaml}");
        }
    }
}
