package grant

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// Closed are the documents that nobody can open any more once the first grant of an application is for a pattern: all that it
// does not fit. keys are those of all documents, and applications the names of those beside the default one.
func Closed(application, pattern string, keys, applications []string) []string {
	var out []string
	for _, key := range keys {
		of, name := fsm.DefaultApplication, key
		if before, rest, ok := strings.Cut(key, ":"); ok && slices.Contains(applications, before) {
			of, name = before, rest
		}
		if of == application && !fits(pattern, []byte(name), false) {
			out = append(out, name)
		}
	}
	return out
}
