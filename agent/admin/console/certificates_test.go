package console

import (
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestCertificateThatReplacesAutomaticOnesNeedsConsent(t *testing.T) {
	pair, _ := testkit.Certificate(t, now.AddDate(1, 0, 0), "*.example.com")
	key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	testkit.OK(t, err)
	form := url.Values{
		"certificate": {string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Leaf.Raw}))},
		"private":     {string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))},
	}

	added := 0
	f := testCluster().with(fakeAPI{
		"POST /v1/certificates": func(r *http.Request) any {
			if r.Header.Get(api.HeaderAsk) != "" {
				const text = "this replaces the automatic certificates of www.example.com"
				return refusedFor(api.Caution{Kind: api.CodeNeedsConsent, Text: text, Ask: api.AskPerson})
			}

			added++
			return api.DoorCertificate{Warnings: []string{"the file has no intermediate certificate"}}
		},
	})

	page := visitPage(t, f, "POST", "/console/new-certificate", form.Encode()).Body.String()
	if added != 0 || !strings.Contains(page, "automatic certificates of www.example.com") || !strings.Contains(page, string(api.CodeNeedsConsent)) {
		t.Errorf("%d certificates were added, want a question that names the host first:\n%s", added, page)
	}
	if strings.Contains(page, "PRIVATE KEY") {
		t.Error("the question contains the private key, want the user to select it again")
	}

	form.Set(string(api.CodeNeedsConsent), "on")
	page = visitPage(t, f, "POST", "/console/new-certificate", form.Encode()).Body.String()
	if added != 1 || !strings.Contains(page, "no intermediate certificate") {
		t.Errorf("after the consent, %d certificates were added, want one and the API's warning:\n%s", added, page)
	}
}
