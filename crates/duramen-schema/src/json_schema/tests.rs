//! Tests of JSON Schema's validation and compatibility. Single quotes stand for double ones.

use super::*;
use crate::limits::COMPARISON_DEPTH_MAX;

fn parsed(text: &str) -> Result<Documents, RegistryError> {
    Documents::parse(&[Source { name: "own", text: &text.replace('\'', "\"") }], &mut Budget::new())
}

fn problem(reader: &str, writer: &str) -> Result<Option<String>, RegistryError> {
    read_problem(&parsed(reader)?, &parsed(writer)?, &mut Budget::new())
}

/// In each line, `<` means that only the right schema can read the other one's values, `=` that
/// both can, and `!` that neither can.
const PAIRS: &str = "\
'type':'integer' < 'type':'number'
'type':'string' ! 'type':'integer'
'type':'string','title':'a' = 'type':'string','minimum':1,'minLength':0
'type':'string' < 'oneOf':[{'type':'null'},{'type':'string'}]
'type':['null','string'] = 'anyOf':[{'type':'null'},{'type':'string'}]
'oneOf':[{'const':1},{'const':2}] < 'oneOf':[{'const':3},{'const':2},{'const':1}]
'enum':['a'] < 'enum':['b','a']
'enum':['a'] < 'type':'string'
'maxLength':1 < 'maxLength':2
'minItems':2 < 'minItems':1
'pattern':'^(?!a)' ! 'pattern':'b'
'exclusiveMaximum':5 < 'maximum':5
'minimum':5,'exclusiveMinimum':true = 'exclusiveMinimum':5
'multipleOf':0.3 < 'multipleOf':0.1
'uniqueItems':true < 'uniqueItems':false
'required':['a','b'] < 'required':['a']
'required':['a'],'properties':{'a':{'default':1}} = 'properties':{}
'properties':{'a':{'type':'string'}} < 'properties':{}
'additionalProperties':false < 'additionalProperties':false,'properties':{'a':{}}
'additionalProperties':{'type':'null'} = 'additionalProperties':{'type':'null'},'properties':{'a':{'type':'null'}}
'patternProperties':{'^a':{'type':'null'}} < 'properties':{'ab':{'type':'null'}}
'items':{'type':'null'} < 'items':[{'type':'null'}]
'items':[{}],'additionalItems':false = 'prefixItems':[{}],'items':false
'allOf':[{'required':['a']},{'required':['b']}] = 'required':['a','b']
'dependencies':{'a':['b'],'c':['d']} < 'dependencies':{'a':['b']}
'unevaluatedProperties':false < 'unevaluatedProperties':false,'properties':{'a':{'const':1}}
'if':{},'then':{'$ref':'#/a'},'a':{'required':['b']} < 'if':{},'then':{'$ref':'#/a'},'a':{}
'anyOf':[{'oneOf':[{'required':['a']}],'anyOf':[{'required':['b']}]}] = 'required':['a','b']
'not':{'const':1} ! 'not':{'const':2}
'not':{'type':'number'} < 'not':{'type':'integer'}
'not':{'type':'number','minimum':1} ! 'not':{'type':'integer'}
'$ref':'unregistered.json' < 'title':'a'
'$ref':'#/$defs/a%20b','$defs':{'a b':{'type':'null'}} = 'type':'null'
'items':{'$ref':'#'},'maxItems':1 < 'items':{'$ref':'#'},'maxItems':2";

#[test]
fn reader_must_accept_every_written_value() {
    for line in PAIRS.lines() {
        let relations = [(" < ", [true, false]), (" = ", [true, true]), (" ! ", [false, false])];
        let (sign, expected) = relations.into_iter().find(|it| line.contains(it.0)).unwrap();
        let [left, right] =
            <[_; 2]>::from(line.split_once(sign).unwrap()).map(|it| format!("{{{it}}}"));
        let found = [problem(&right, &left).unwrap(), problem(&left, &right).unwrap()];
        assert_eq!(found.each_ref().map(Option::is_none), expected, "{line} {found:?}");
        assert_eq!([&left, &right].map(|it| problem(it, it).unwrap()), [None, None], "{line}");
    }
}

#[test]
fn change_in_a_referenced_document_is_found() {
    let [old, new] = [r#"{"type":"number"}"#, r#"{"type":"integer"}"#].map(|text| {
        let own = Source { name: "own", text: r#"{"properties":{"a":{"$ref":"./part.json"}}}"# };
        Documents::parse(&[Source { name: "parts/part.json", text }, own], &mut Budget::new())
            .unwrap()
    });
    assert_eq!(
        read_problem(&new, &old, &mut Budget::new()),
        Ok(Some("at #/a: it allows fewer types".into()))
    );
}

#[test]
fn invalid_document_is_rejected_with_its_place() {
    for (text, cause) in [
        ("{'properties':{'a':{'type':'text'}}}", "#/properties/a/type"),
        ("{'required':'a'}", "#/required"),
        ("{'$schema':'https://json-schema.org/draft/2020-12/schema','$defs':{'a':7}}", "#/$defs/a"),
        ("{'items':{'$ref':'#/missing'}}", "does not exist"),
    ] {
        let error = parsed(text).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn comparison_of_json_schemas_is_limited_in_depth() {
    let draft = "'$schema':'https://json-schema.org/draft/2019-09/schema'";
    let deepest = format!("{{{draft},{}{}}}", "'items':{".repeat(125), "}".repeat(125));
    assert_eq!(problem(&deepest, &deepest), Ok(None));
    for links in [COMPARISON_DEPTH_MAX - 1, COMPARISON_DEPTH_MAX] {
        let chain: String =
            (0..links).map(|it| format!("'{it}':{{'items':{{'$ref':'#/{}'}}}},", it + 1)).collect();
        let text = format!("{{{chain}'{links}':{{}},'$ref':'#/0'}}");
        assert_eq!(problem(&text, &text).is_ok(), links < COMPARISON_DEPTH_MAX);
    }
}

#[test]
fn memory_of_a_schema_with_its_references_is_limited() {
    let lists = crate::limits::TREE_BYTES_MAX / 1_000;
    let part = format!(r#"{{"a":[{}0]}}"#, "[],".repeat(lists - 10));
    for (parts, is_valid) in [(4, true), (5, false)] {
        let sources = vec![Source { name: "part", text: &part }; parts];
        assert_eq!(Documents::parse(&sources, &mut Budget::new()).is_ok(), is_valid);
    }
}
