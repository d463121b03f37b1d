package main

import (
	"io"
	"os"
	"strings"

	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/yamlfile"
)

// otherFile detects that usher validate was given a file meant for another command, and returns an error that names that command.
// It returns nil if it does not recognize the file.
func otherFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	file, err := io.ReadAll(io.LimitReader(f, maxTaskFile))
	if err != nil {
		return nil
	}
	what, next := "", ""
	switch fileKind(file) {
	case "tasks":
		what, next = "tasks", "usher task import "+shellQuote(path)+" --dry-run"
	case "settings":
		what, next = "cluster settings", "usher setting import "+shellQuote(path)
	case "license":
		what, next = "a license", "usher license check "+shellQuote(path)
	case "xml":
		what, next = "XML, perhaps from a QlikView web server", "usher import qlikview --config "+shellQuote(path)+" --dry-run"
	default:
		return nil
	}
	return failed(next+" checks such a file, and needs a running cluster", "%s is not a node configuration: it contains %s", path, what)
}

// fileKind classifies a file. It returns "xml", the first key of a YAML file, "license", or "" if the format is unknown.
func fileKind(file []byte) string {
	text, err := charset.Decode(file)
	if err != nil {
		return ""
	}
	if strings.HasPrefix(strings.TrimSpace(text), "<") {
		return "xml"
	}
	if root, err := yamlfile.Read(file); err == nil && root != nil {
		if keys, err := yamlfile.Pairs(root); err == nil && len(keys) > 0 {
			return keys[0].Key
		}
	}
	for line := range strings.Lines(text) {
		if tag, _, ok := strings.Cut(line, ";"); ok && tag == strings.ToUpper(tag) && !strings.Contains(tag, ":") {
			return "license"
		}
	}
	return ""
}
