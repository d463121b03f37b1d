package locale

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestLanguages(t *testing.T) {
	for accept, want := range map[string]string{
		"": "en", "de": "de", "de-CH": "de", "DE": "de", "fr, de;q=0.8, en;q=0.9": "en", "fr,de;q=0.9,en;q=0.8": "de", "en,de": "en", "de;q=0": "en", "*": "en", "de;q=x,en;q=0.1": "en", "x;;;,": "en",
	} {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.Header.Set("Accept-Language", accept)
		if got := InLanguageOf(r, time.Now()); got.Language != want {
			t.Errorf("%q: %s, want %s", accept, got.Language, want)
		}
		if got := Of(r, time.Now()); got.Language != "en" { // Of serves pages that may not be fully translated
			t.Errorf("%q, on a page that does not ask: %s", accept, got.Language)
		}
	}
}
