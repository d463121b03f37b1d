package grant

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// Closed returns the documents that would become inaccessible if an application's first grant had the given pattern, namely all
// that it does not match. keys lists the keys of all documents, and applications the names of all applications except the default
// one.
func Closed(application, pattern string, keys, applications []string) []string {
	var out []string
	for _, key := range keys {
		of, name := fsm.DefaultApplication, key
		if before, rest, ok := strings.Cut(key, ":"); ok && slices.Contains(applications, before) {
			of, name = before, rest
		}
		if of == application && !matches(pattern, []byte(name), false) {
			out = append(out, name)
		}
	}
	return out
}
