package taskspec

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/yamlfile"
)

// File is the format of usher task export and import.
type File struct {
	Tasks map[string]api.TaskSpec `json:"tasks"`
}

// YAML encodes the file as YAML, with the same keys and values as the API's JSON.
func (f File) YAML() ([]byte, error) {
	text, err := json.Marshal(f)
	if err != nil {
		return nil, err
	}
	var same any
	if err := json.Unmarshal(text, &same); err != nil {
		return nil, err
	}
	return yaml.Marshal(quoteBreaks(same))
}

// quoteBreaks marks the strings of a decoded JSON value that have line breaks, so that they are written in double quotation
// marks. The YAML encoder would write them as blocks, which cannot hold every kind of leading white space.
func quoteBreaks(value any) any {
	switch v := value.(type) {
	case map[string]any:
		for key := range v {
			v[key] = quoteBreaks(v[key])
		}
	case []any:
		for i := range v {
			v[i] = quoteBreaks(v[i])
		}
	case string:
		if strings.ContainsAny(v, "\n\r\u0085\u2028\u2029") {
			return &yaml.Node{Kind: yaml.ScalarNode, Style: yaml.DoubleQuotedStyle, Value: v}
		}
	}
	return value
}

// ParseFile parses a task file in YAML or JSON. Unknown keys are errors.
func ParseFile(text []byte) (File, error) {
	f := File{Tasks: map[string]api.TaskSpec{}}
	whole, err := yamlfile.Read(text)
	if err != nil {
		return f, err
	}
	if whole == nil {
		return f, errors.New("the file is empty: an export without tasks is {tasks: {}}")
	}
	keys, err := yamlfile.Pairs(whole)
	if err != nil {
		return f, err
	}
	if len(keys) != 1 || keys[0].Key != "tasks" || yamlfile.IsNull(keys[0].Value) {
		return f, errors.New("the file must have a single top-level key, tasks, that contains the tasks")
	}
	tasks, err := yamlfile.Pairs(keys[0].Value)
	if err != nil {
		return f, err
	}
	for _, t := range tasks {
		var spec api.TaskSpec
		if err := yamlfile.Decode(t.Value, &spec, "tasks."+t.Key, taskZone(t.Value)); err != nil {
			return f, err
		}
		if spec.Document == "" && spec.HTTP == nil && spec.Program == "" {
			return f, fmt.Errorf("line %d: task %.64s does nothing: it needs a document, http or a program", t.Line, t.Key)
		}
		f.Tasks[t.Key] = WithDefaults(spec)
	}
	return f, nil
}

// taskZone returns the time zone in which a task's times are interpreted. It falls back to UTC without an error, because malformed
// keys and unknown zones are reported later.
func taskZone(task *yaml.Node) *time.Location {
	keys, _ := yamlfile.Pairs(task)
	for _, k := range keys {
		if zone, err := time.LoadLocation(k.Value.Value); strings.EqualFold(k.Key, "zone") && err == nil {
			return zone
		}
	}
	return time.UTC
}
