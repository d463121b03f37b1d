package locale

import (
	"maps"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// catalogues maps each language other than English to its translations, which are keyed by the English text. Each part of the
// product has its own section, such as germanPortal.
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

// InLanguageOf is like Of, but uses the browser's preferred language if it has a catalog. Use it only for pages that are fully
// translated.
func InLanguageOf(r *http.Request, now time.Time) Locale {
	out := Of(r, now)
	out.Language = preferred(strings.Join(r.Header["Accept-Language"], ","))
	out.texts = catalogues[out.Language]
	return out
}

// preferred returns the supported language that best matches an Accept-Language header (RFC 9110 12.5.4). The default is English.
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
			q, _ = strconv.ParseFloat(value, 64) // 0 if malformed
		}
		if q > weight { // on a tie, the first language wins
			best, weight = language, q
		}
	}
	return best
}
