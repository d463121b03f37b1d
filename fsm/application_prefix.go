package fsm

import (
	"slices"
	"strings"
)

// Prefixes returns the paths below which the engines of an application receive requests, without the final slash: "/wiki"
// for the host bi.example/wiki/, and "" for a whole host or a stripped prefix. a is nil for the default application.
func (v View) Prefixes(a *Application) []string {
	if a == nil || DoorStripPrefix.In(v.For(a)) {
		return []string{""}
	}
	return PrefixesOf(a.Hosts)
}

// PrefixesOf returns the distinct paths of some hosts, sorted and without the final slash.
func PrefixesOf(hosts []string) []string {
	out := make([]string, len(hosts))
	for i, host := range hosts {
		if at := strings.IndexByte(host, '/'); at >= 0 {
			out[i] = strings.TrimSuffix(host[at:], "/")
		}
	}
	return sortedUnique(out)
}

// CutPrefix returns what follows a prefix in a path or a pattern of paths, and reports whether it begins with that prefix.
// Case is ignored, and the segment * matches any segment.
func CutPrefix(path, prefix string) (string, bool) {
	rest := path
	for _, want := range strings.Split(prefix, "/")[1:] {
		tail, ok := strings.CutPrefix(rest, "/")
		segment := tail[:strings.IndexAny(tail+"/", "/?")]
		if !ok || segment != "*" && !strings.EqualFold(segment, want) {
			return path, false
		}
		rest = tail[len(segment):]
	}
	return rest, true
}

// DocumentPatterns returns door.document_patterns as the door applies them to an application: a pattern of paths gets the
// application's prefix unless it already begins with it.
func (v View) DocumentPatterns(a *Application) []string {
	var out []string
	prefixes := v.Prefixes(a)
	for _, pattern := range DoorDocumentPatterns.In(v.For(a)) {
		for _, prefix := range prefixes {
			full := pattern
			if _, has := CutPrefix(pattern, prefix); !has && pattern[0] == '/' {
				full = prefix + pattern
			}
			if !slices.Contains(out, full) {
				out = append(out, full)
			}
		}
	}
	return out
}

// HealthProbe returns engine.health_probe for the engines of an application. The path of the application's own probe gets
// its prefix unless it already begins with it. The cluster's probe is meant for all engines, and stays as it is.
func (v View) HealthProbe(a *Application) string {
	probe, prefixes := EngineHealthProbe.In(v.For(a)), v.Prefixes(a)
	words := strings.Fields(probe)
	at := slices.IndexFunc(words, func(word string) bool { return word[0] == '/' })
	if at < 0 || !a.HasSetting(string(EngineHealthProbe)) {
		return probe
	}
	for _, prefix := range prefixes {
		if _, has := CutPrefix(words[at], prefix); has {
			return probe
		}
	}
	words[at] = prefixes[0] + words[at]
	return strings.Join(words, " ")
}
