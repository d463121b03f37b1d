package console

import (
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/browser"
)

// TestEveryPageIsAccessible checks every page of TestPages, and one dialog, in Chromium at wide and narrow sizes and in both
// themes.
func TestEveryPageIsAccessible(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	c := &changing{api: testCluster()}
	url := c.start(t)
	b := browser.Start(t)
	p := b.Open(url + "nodes/bi2")
	p.Click(`a[data-ask][href$="/drain"]`, 1)
	p.Until("document.querySelector('dialog[open]')")
	if faults := p.Faults(); faults != "" {
		t.Errorf("a dialog: %s", faults)
	}
	files := New(Config{API: testCluster()})
	for i, v := range views {
		page := visitPage(t, v.api(), v.method, v.address, v.form).Body.String()
		if !strings.Contains(page, "console.css") {
			continue // a redirect or a download
		}
		c.answer(nil, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Has("view") {
				_, _ = w.Write([]byte(strings.Replace(page, " data-live>", ">", 1))) // disable live updates
				return
			}
			files.ServeHTTP(w, r)
		})
		p.Visit(url + "?view=" + strconv.Itoa(i))
		if faults := p.Faults(); faults != "" {
			t.Errorf("%s: %s", v.name, faults)
		}
	}
}
