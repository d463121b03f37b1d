// Package excerpt shortens text that is quoted in a message.
package excerpt

import (
	"strconv"
	"strings"
)

// Of returns s if it has at most n bytes. Otherwise it returns the whole characters among the first n bytes, and an ellipsis.
func Of(s string, n int) string {
	if len(s) <= n {
		return s
	}
	return strings.ToValidUTF8(s[:n], "") + "…"
}

// List joins the first n items with a separator, and says how many it has left out.
func List(items []string, n int, separator string) string {
	if len(items) <= n {
		return strings.Join(items, separator)
	}
	return strings.Join(items[:n], separator) + separator + "and " + strconv.Itoa(len(items)-n) + " more"
}
