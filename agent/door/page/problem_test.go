package page

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/branding"
)

func TestErrorFormatFollowsAcceptHeader(t *testing.T) {
	for accept, want := range map[string]string{
		"": "text/plain; charset=utf-8", "text/html,*/*": "text/html; charset=utf-8",
		"application/json": "application/problem+json", "application/problem+json": "application/problem+json",
	} {
		r := httptest.NewRequest("GET", "/", nil)
		r.Header.Set("Accept", accept)
		w := httptest.NewRecorder()
		NoEngine.Write(w, r, "id", Renderer{&branding.Look{}})
		if got := w.Header().Get("Content-Type"); got != want || w.Code != 503 ||
			w.Header().Get("Retry-After") != "5" || w.Body.Len() == 0 {
			t.Errorf("Accept %q: response %d %s, %v; want 503 %s with a body and Retry-After 5", accept, w.Code, got, w.Header(), want)
		}
	}
}

func TestOnlyHTMLErrorPagesAreTranslated(t *testing.T) {
	withValue := &Problem{
		Status: 403, Heading: "Access denied", Title: "the application “<b>%d”", Links: []Link{{Text: "Sign in"}},
		TitleIn: func(l locale.Locale) string { return l.T("the application “%s”", "<b>%d") },
	}
	for _, test := range []struct {
		name, accept, language string
		problem                *Problem
		want                   []string
	}{
		{"German", "text/html", "de-AT", HomeUnavailable, []string{`lang="de"`, "Fehler 503", "Die Daten", "Erneut versuchen", "Anfrage id"}},
		{"another language", "text/html", "fr", HomeUnavailable, []string{`lang="en"`, "Service Unavailable", "not available", "Try again"}},
		{"value in German", "text/html", "de", withValue, []string{"Zugriff verweigert", "die Anwendung „&lt;b&gt;%d“", "Anmelden"}},
		{"value in English", "text/html", "en", withValue, []string{"Access denied", "the application “&lt;b&gt;%d”", "Sign in"}},
		{"no translation", "text/html", "de", &Problem{Status: 503, Title: "Other.", RetryAfter: 1}, []string{`lang="en"`, "Try again"}},
		{"a rule in German", "text/html", "de", NoEngineAllowed("r"), []string{`lang="de"`, "Regel r"}},
		{"administrator's text", "text/html", "de", &Problem{Status: 503, Title: "Try again", Custom: true}, []string{"<html>", "<h1>Try again"}},
		{"JSON", "application/json", "de", NoEngine, []string{NoEngine.Title}},
		{"plain text", "", "de", NoEngine, []string{NoEngine.Title}},
	} {
		r, w := httptest.NewRequest("GET", "/", nil), httptest.NewRecorder()
		r.Header.Set("Accept", test.accept)
		r.Header.Set("Accept-Language", test.language)
		test.problem.Write(w, r, "id", Renderer{&branding.Look{}})
		for _, want := range test.want {
			if !strings.Contains(w.Body.String(), want) {
				t.Errorf("%s: the response lacks %q:\n%s", test.name, want, w.Body)
			}
		}
	}
}
