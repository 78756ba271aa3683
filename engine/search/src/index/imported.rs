//! Turns the reply of Redis to FT.INFO into the arguments of FT.CREATE, since its snapshots do not show them.

use protocol::resp::reply::{Value, parse_reply};

/// The arguments after FT.CREATE for an index with this reply in RESP2; `None` if it is not such a reply.
pub fn arguments(info: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (info, _) = parse_reply(info).ok()??;
    let (mut words, rule) = (vec![word(field(&info, "index_name")?)], field(&info, "index_definition")?);
    words.extend(field(&info, "index_options")?.items().iter().map(word));
    for [name, value] in rule.items().as_chunks().0 {
        let option = match name.as_str()? {
            "key_type" => "ON",
            "prefixes" => "PREFIX",
            "default_score" => "SCORE",
            "default_language" => "LANGUAGE",
            "filter" => "FILTER",
            // Redis reports these even if they are the defaults.
            "language_field" | "score_field" | "payload_field" if word(value).starts_with(b"__") => continue,
            "indexes_all" => continue,
            other => other,
        };
        push_option(&mut words, option, value);
    }
    field(&info, "stopwords_list").into_iter().for_each(|list| push_option(&mut words, "STOPWORDS", list));
    words.push("SCHEMA".into());
    field(&info, "attributes")?.items().iter().try_for_each(|attribute| push_field(&mut words, attribute.items()))?;
    Some(words)
}

fn push_field(words: &mut Vec<Vec<u8>>, attribute: &[Value]) -> Option<()> {
    let ([_, identifier, _, name, _, kind], options) = attribute.split_first_chunk()?;
    words.extend([word(identifier), "AS".into(), word(name), word(kind)]);
    let mut options = options.iter().map(word).peekable();
    if options.next_if(|it| it == b"algorithm").is_some() {
        let (algorithm, mut parameters) = (options.next()?, Vec::new());
        while let Some(name) = options.next_if(|it| !it.starts_with(b"INDEX")) {
            parameters.extend([if name == b"data_type" { "TYPE".into() } else { name }, options.next()?]);
        }
        words.extend([algorithm, parameters.len().to_string().into()].into_iter().chain(parameters));
    }
    while let Some(option) = options.next() {
        // The tags of JSON have no separator by default.
        if option != b"SEPARATOR" || options.next_if(Vec::is_empty).is_none() {
            words.push(option);
        }
    }
    Some(())
}

fn push_option(words: &mut Vec<Vec<u8>>, option: &str, value: &Value) {
    words.push(option.into());
    match value {
        Value::Array(list) => words.extend([list.len().to_string().into()].into_iter().chain(list.iter().map(word))),
        _ => words.push(word(value)),
    }
}

fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    map.items().as_chunks().0.iter().find(|[own, _]| own.as_str() == Some(name)).map(|[_, value]| value)
}

fn word(value: &Value) -> Vec<u8> {
    value.as_bytes().map_or_else(|| value.as_integer().map(|it| it.to_string()).unwrap_or_default().into(), Vec::from)
}
