package clusterfile

import (
	"errors"
	"fmt"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/yamlfile"
)

// FormatSettings returns the text of an exported settings file.
func FormatSettings(s api.Settings) ([]byte, error) {
	text, err := yaml.Marshal(map[string]any{"settings": s.Settings})
	if err != nil {
		return nil, fmt.Errorf("print settings: %w", err)
	}
	return text, nil
}

// ParseSettings parses the text of an exported settings file. It rejects an invalid structure, but takes the values as written, because
// the cluster validates them.
func ParseSettings(text []byte) (api.Settings, error) {
	s := api.Settings{Settings: map[string]string{}}
	whole, err := yamlfile.Read(text)
	if err != nil {
		return s, err
	}
	if whole == nil {
		return s, errors.New("the file is empty: an export without settings is {settings: {}}")
	}
	keys, err := yamlfile.Pairs(whole)
	if err != nil {
		return s, err
	}
	var settings *yaml.Node
	for _, k := range keys {
		switch k.Key {
		case "settings":
			settings = k.Value
		case "reset", "warnings": // JSON output includes these keys; ignore them, because only --reset may cause a reset
		default:
			return s, fmt.Errorf("line %d: %.64q is not a key of an export: put settings under the key settings", k.Line, k.Key)
		}
	}
	if settings == nil || settings.Kind != yaml.MappingNode { // it may be empty, but not missing
		return s, errors.New("the key settings is missing, or is not a map")
	}
	values, err := yamlfile.Pairs(settings)
	if err != nil {
		return s, err
	}
	for _, v := range values {
		if err := NormalizeSetting(v); err != nil {
			return s, err
		}
		if v.Value.Kind != yaml.ScalarNode || yamlfile.IsNull(v.Value) {
			return s, fmt.Errorf("line %d: %s needs one value", v.Line, v.Key)
		}
		s.Settings[v.Key] = v.Value.Value
	}
	return s, nil
}
