package page

import (
	"net/http/httptest"
	"testing"

	"github.com/ushercluster/usher/agent/door/branding"
)

func TestProblemForms(t *testing.T) {
	for accept, want := range map[string]string{
		"": "text/plain; charset=utf-8", "text/html,*/*": "text/html; charset=utf-8",
		"application/json": "application/problem+json", "application/problem+json": "application/problem+json",
	} {
		r := httptest.NewRequest("GET", "/", nil)
		r.Header.Set("Accept", accept)
		w := httptest.NewRecorder()
		NoEngine.Write(w, r, "id", Renderer{&branding.Look{}})
		if got := w.Header().Get("Content-Type"); got != want || w.Code != 503 || w.Header().Get("Retry-After") != "5" || w.Body.Len() == 0 {
			t.Errorf("Accept %q: %d %s, %v", accept, w.Code, got, w.Header())
		}
	}
}
