package clusterfile

import (
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/fsm"
)

// NormalizeSetting rewrites YAML's forms of a setting's value, such as [a, b] and yes, to the text that the cluster accepts. It
// leaves any other value as it is, for the caller to validate. Errors have the type *yamlfile.Error.
func NormalizeSetting(s yamlfile.Pair) error {
	spec, _ := fsm.SchemaOf(s.Key)
	text := ""
	switch {
	case spec.Type == fsm.TypeBool && !yamlfile.IsNull(s.Value):
		var on bool
		if yamlfile.Decode(s.Value, &on, s.Key, time.UTC) != nil {
			return nil //nolint:nilerr // Keep the value: the cluster accepts further spellings, and reports invalid ones.
		}
		text = strconv.FormatBool(on)
	case (spec.Type == fsm.TypeList || spec.Type == fsm.TypeNetworks) && s.Value.Kind == yaml.SequenceNode:
		var items []string
		if err := yamlfile.Decode(s.Value, &items, s.Key, time.UTC); err != nil {
			return err
		}
		text = strings.Join(items, ",")
	default:
		return nil
	}
	*s.Value = yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text, Line: s.Value.Line}
	return nil
}

// normalizeApplication applies NormalizeSetting to the settings of an application. Decoding reports an entry that is malformed.
func normalizeApplication(application yamlfile.Pair) error {
	fields, _ := yamlfile.Pairs(application.Value)
	for _, f := range fields {
		if !strings.EqualFold(f.Key, "settings") {
			continue
		}
		settings, _ := yamlfile.Pairs(f.Value)
		for _, s := range settings {
			if err := NormalizeSetting(s); err != nil {
				return err
			}
		}
	}
	return nil
}

// normalized returns a put function that first rewrites the entry.
func normalized(rewrite func(yamlfile.Pair) error, put func(*planner, yamlfile.Pair) error) func(*planner, yamlfile.Pair) error {
	return func(p *planner, e yamlfile.Pair) error {
		if err := rewrite(e); err != nil {
			return err
		}
		return put(p, e)
	}
}
