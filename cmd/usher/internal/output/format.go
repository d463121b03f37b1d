package output

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
)

// Duration formats d in its two largest units, such as 3h12m.
func Duration(d time.Duration) string {
	d = max(d, 0)
	units := []struct {
		size time.Duration
		name string
	}{{24 * time.Hour, "d"}, {time.Hour, "h"}, {time.Minute, "m"}, {time.Second, "s"}}
	for i, u := range units {
		if d < u.size && u.size > time.Second {
			continue
		}
		text := fmt.Sprintf("%d%s", d/u.size, u.name)
		if i+1 < len(units) {
			if rest := d % u.size / units[i+1].size; rest > 0 {
				text += fmt.Sprintf("%d%s", rest, units[i+1].name)
			}
		}
		return text
	}
	return ""
}

// Age formats d in seconds if it is under two minutes, and otherwise like Duration.
func Age(d time.Duration) string {
	if d < 2*time.Minute {
		return fmt.Sprintf("%d s", int(d.Seconds()))
	}
	return Duration(d)
}

// Time formats t in UTC, to the second.
func Time(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05Z") }

// Bytes formats a size in binary units.
func Bytes(n uint64) string { return humanize.IBytes(n) }

// Percent formats thousandths as a rounded percentage.
func Percent(permille int) string { return fmt.Sprintf("%d%%", (permille+5)/10) }

// Plural formats a count with its noun, as in "1 file" or "2 files".
func Plural(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return fmt.Sprintf("%d %ss", n, thing)
}

// YesNo returns "yes" or "no".
func YesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// OneLine replaces each run of white space, including line breaks, with one space.
func OneLine(s string) string { return strings.Join(strings.Fields(s), " ") }

// QuoteEmpty formats a setting's value for display, and shows an empty value as a pair of quotes.
func QuoteEmpty(value string) string {
	if value == "" {
		return `""`
	}
	return SettingText(value)
}

// SettingText formats a setting's value for display. An image is shown by its size and type.
func SettingText(value string) string {
	kind, text, ok := strings.Cut(value, ";base64,")
	kind, picture := strings.CutPrefix(kind, "data:image/")
	if !ok || !picture {
		return value
	}
	return fmt.Sprintf("an image of %s (%s)", Bytes(uint64(len(text)*3/4-strings.Count(text, "="))), kind) //nolint:gosec // not negative
}

// NodeName returns a node's name, or its short ID if the name is no longer known.
func NodeName(r api.Ref) string {
	if r.Name != "" {
		return r.Name
	}
	return r.ID.Short()
}

// RefName is like NodeName, but returns none if r is nil.
func RefName(r *api.Ref, none string) string {
	if r == nil {
		return none
	}
	return NodeName(*r)
}

// NodeNames returns the names of nodes, joined by separator.
func NodeNames(refs []api.Ref, separator string) string {
	names := make([]string, 0, len(refs))
	for _, r := range refs {
		names = append(names, NodeName(r))
	}
	return strings.Join(names, separator)
}

// Load formats an engine's load and the signal that determined it. It returns "" if the load is unknown.
func Load(u api.Usage) string {
	switch {
	case u.Signal == "":
		return ""
	case u.Saturated:
		return fmt.Sprintf("saturated (%s)", u.Signal)
	}
	return fmt.Sprintf("%s (%s)", Percent(u.Permille), u.Signal)
}

// IsKnown reports whether a statistic has a value.
func IsKnown(n int) bool { return n != api.Unknown }

// Bars draws values as a sparkline scaled from zero to the maximum. An unknown value is drawn as a dot, to keep the columns
// aligned.
func Bars(values []int) string {
	highest := max(slices.Max(values), 1)
	var b strings.Builder
	for _, n := range values {
		if !IsKnown(n) {
			b.WriteRune('·')
			continue
		}
		b.WriteRune([]rune("▁▂▃▄▅▆▇█")[(n*7+highest-1)/highest])
	}
	return b.String()
}

// Audience says who can open something. It returns "" for nil.
func Audience(a *api.Audience) string {
	if a == nil {
		return ""
	}
	if len(a.To) == 0 && a.Varies {
		return "only its granted documents or paths"
	}

	parts := []string{cmp.Or(excerpt.List(a.To, 10, ", "), "no one")}
	for _, list := range a.Also {
		parts = append(parts, excerpt.List(list, 10, " or "))
	}
	text := strings.Join(parts, ", if also ")
	if a.Varies {
		text += " (varies by document or path)"
	}
	if a.Limited && len(a.To) > 0 {
		text += ", unless a rule or setting refuses them"
	}
	return text
}
