package locale

import (
	"maps"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// catalogues have the texts of the languages beside English, by the English ones. Each part of the product has a file of its own:
// see german_portal.go.
var catalogues = map[string]map[string]string{
	"de": joined(germanParts()),
}

func germanParts() []map[string]string {
	return []map[string]string{german(), germanPortal(), germanDoor(), germanConsole(), germanConsoleNodes(), germanConsoleTasks(), germanConsoleUsers(), germanConsoleSettings()}
}

func joined(parts []map[string]string) map[string]string {
	all := map[string]string{}
	for _, part := range parts {
		maps.Copy(all, part)
	}
	return all
}

// InLanguageOf is Of in the language that the browser asks for, if there is a catalogue of it. It is for pages whose texts all are in
// the catalogues.
func InLanguageOf(r *http.Request, now time.Time) Locale {
	out := Of(r, now)
	out.Language = preferred(strings.Join(r.Header["Accept-Language"], ","))
	out.texts = catalogues[out.Language]
	return out
}

// preferred chooses by an Accept-Language field (RFC 9110 12.5.4) among English and the catalogues. English is what remains.
func preferred(accept string) string {
	best, weight := "en", 0.0
	for entry := range strings.SplitSeq(accept, ",") {
		tag, parameters, _ := strings.Cut(entry, ";")
		language, _, _ := strings.Cut(strings.ToLower(strings.TrimSpace(tag)), "-")
		if language != "en" && catalogues[language] == nil {
			continue
		}
		q := 1.0
		if value, ok := strings.CutPrefix(strings.TrimSpace(parameters), "q="); ok {
			q, _ = strconv.ParseFloat(value, 64) // 0 for what is none
		}
		if q > weight { // of several the first one
			best, weight = language, q
		}
	}
	return best
}
