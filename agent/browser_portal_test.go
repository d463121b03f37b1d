package agent

import (
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/browser"
)

// TestPortalInBrowser finds a document, bookmarks it, opens it and ends the session, at desktop and phone sizes and without
// JavaScript.
func TestPortalInBrowser(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	c, b := browser.Start(t), startAgent(t)
	for document, spec := range map[string]api.CatalogueSpec{
		"sales": {Title: "Sales today", Text: "What was sold since midnight", Category: "Business"}, "people": {Category: "Business"}, "evil": {Title: evil, Text: evil, Category: evil},
	} {
		if _, err := b.api.PutCatalogueEntry(t.Context(), document, api.CatalogueChange{CatalogueSpec: spec}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := b.api.PutTask(t.Context(), "sales", api.TaskSpec{Document: "sales", Every: api.Duration(1e12)}); err != nil {
		t.Fatal(err)
	}
	for key, value := range map[string]string{"portal.enabled": "true", "site.title": "Corp BI", "site.notice": "Call 4711 if something is missing.", "site.colour": "#ffee00"} {
		if _, err := b.api.SetSetting(t.Context(), key, value); err != nil {
			t.Fatal(err)
		}
	}
	url := "http://" + b.Addrs().Door + "/usher/"
	p := c.Open("about:blank")
	for p.Eval("document.querySelectorAll('.cards li').length") != "3" { // the door receives its settings asynchronously
		p.Visit(url)
	}
	checkPage(t, p, url)
	checkPage(t, p, url+"?search=sales")
	if got := p.Eval("document.querySelector('html').dataset.zone === Intl.DateTimeFormat().resolvedOptions().timeZone"); got != "true" {
		t.Error("times are not in the browser's zone")
	}
	p.Eval("document.querySelector('.star').click()")
	p.Until("document.querySelector('.star')?.getAttribute('aria-pressed') === 'true' && document.querySelector('#search').value === 'sales'")
	p.Eval("document.querySelector('h3 a').click()")
	p.Until("location.pathname === '/doc/sales'")
	checkPage(t, p, url)
	p.Until("document.querySelector('#favourites') && document.querySelector('#recents')")
	checkPage(t, p, url+"sessions")
	p.Eval("document.querySelector('.rows button').click()")
	p.Until("document.querySelector('main')?.textContent.includes('You have no open session.')")

	p.Do("Emulation.setScriptExecutionDisabled", map[string]any{"value": true}, nil) // disables only the page's own scripts
	p.Show(390, 800, "light")
	p.Visit(url + "?all=1")
	p.Click("#search", 1)
	p.Write("people")
	p.Press("Enter")
	p.Until("location.search === '?search=people'")
	p.Click(".star", 1)
	p.Until("document.querySelector('.star')?.getAttribute('aria-pressed') === 'true'")
	p.Click("h3 a", 1)
	p.Until("location.pathname === '/doc/people'")
}
