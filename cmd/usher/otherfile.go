package main

import (
	"io"
	"os"
	"strings"

	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/yamlfile"
)

// otherFile is the error for a file that is no configuration, but one that another command reads and checks;
// nil if it is neither.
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
	switch firstWord(file) {
	case "tasks":
		what, next = "tasks", "usher task import "+shellQuote(path)+" --dry-run"
	case "settings":
		what, next = "settings of a cluster", "usher setting import "+shellQuote(path)
	case "license":
		what, next = "a license", "usher license check "+shellQuote(path)
	case "xml":
		what, next = "XML, as the configuration of QlikView's web server is", "usher import qlikview --config "+shellQuote(path)+" --dry-run"
	default:
		return nil
	}
	return failed(next+" checks it, and needs a cluster", "%s: this is no configuration of a node, but %s", path, what)
}

// firstWord tells files apart by how they begin: by the first key of YAML, or by what it is instead.
func firstWord(file []byte) string {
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
