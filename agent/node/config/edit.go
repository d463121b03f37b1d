package config

import (
	"bytes"
	"errors"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/base/charset"
)

// SetKey returns the text of a YAML file in which key, such as "door.listen", has the value. Other keys and comments are kept.
func SetKey(file []byte, key string, value any) ([]byte, error) {
	text, err := charset.Decode(file)
	if err != nil {
		return nil, err
	}
	var doc, node yaml.Node
	if err := errors.Join(yaml.Unmarshal([]byte(text), &doc), node.Encode(value)); err != nil {
		return nil, err
	}
	var out bytes.Buffer
	if len(doc.Content) == 0 { // the parser drops the comments of a file that has nothing else
		if text = strings.TrimSpace(text); text != "" {
			out.WriteString(text + "\n")
		}
		doc.Kind, doc.Content = yaml.DocumentNode, []*yaml.Node{{}}
	}
	setKey(doc.Content[0], key, node)
	enc := yaml.NewEncoder(&out)
	enc.SetIndent(2)
	err = errors.Join(enc.Encode(&doc), enc.Close())
	return out.Bytes(), err
}

func setKey(section *yaml.Node, key string, value yaml.Node) {
	if section.Kind != yaml.MappingNode { // a section without keys is null
		section.Kind, section.Tag, section.Value = yaml.MappingNode, "", ""
	}
	find := func(name string) *yaml.Node {
		for i := 0; i+1 < len(section.Content); i += 2 {
			if section.Content[i].Value == name {
				return section.Content[i+1]
			}
		}
		return nil
	}
	name, rest, nested := strings.Cut(key, ".")
	if find(key) != nil { // Load also accepts a key with its dots
		name, nested = key, false
	}
	old := find(name)
	if old == nil {
		old = &yaml.Node{}
		section.Content = append(section.Content, textNode(name), old)
	}
	switch {
	case nested:
		setKey(old, rest, value)
	case old.Kind == yaml.SequenceNode && value.Kind == yaml.SequenceNode:
		for i, item := range value.Content { // unchanged items keep their comments
			if i < len(old.Content) && old.Content[i].Value == item.Value {
				value.Content[i] = old.Content[i]
			}
		}
		old.Content = value.Content
	default:
		*old = value
	}
}
