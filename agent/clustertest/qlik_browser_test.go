package clustertest

import (
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine/presets"
	"github.com/ushercluster/usher/agent/engine/qlik/qliktest"
	"github.com/ushercluster/usher/agent/node/config"
)

// The tests in this file send the requests of Qlik's browser clients, as public scripts and extensions show them.

// qlikUser is a user of bi.example whose browser uses the doors in turn.
type qlikUser struct {
	browser browser
	name    string
	sent    int
}

func newQlikUser(c *Cluster, name string) *qlikUser {
	return &qlikUser{browser: c.namedUser(name).OnHost("bi.example"), name: name}
}

// send returns the status and body of the response.
func (u *qlikUser) send(method, target, body string, header ...string) (int, string) {
	b := u.browser
	b.t.Helper()
	u.sent++
	r := b.At(b.cluster.Node(u.sent%3+1)).Do(method, target, body, header...)
	if r.status == 0 {
		b.t.Fatalf("%s %s: %v, want a response", method, target, r.err)
	}
	return r.status, r.text
}

// qlikCluster returns three nodes that each run web as an engine of the application bi.
func qlikCluster(t *testing.T, web func(n *Node) http.HandlerFunc, spec api.ApplicationSpec, settings ...string) *Cluster {
	c := New(t, 3, func(n *Node) {
		n.Config.Engines = []string{"qlik=http://127.0.0.1:80"}
		qliktest.Serve(t, n.Host, "127.0.0.1:80", nil, web(n))
	})
	set(t, c.Node(1), "user.source", "header")
	set(t, c.Node(1), "door.trusted_networks", "10.9.9.9/32")
	spec.Engines, spec.Settings = []string{"qlik*"}, maps.Clone(spec.Settings)
	for i := 0; i < len(settings); i += 2 {
		spec.Settings[settings[i]] = settings[i+1]
	}
	_, err := c.Node(1).API().PutApplication(t.Context(), "bi", spec)
	testkit.OK(t, err)
	c.Settle()
	return c
}

// qlikViewWeb responds to a data request with the mark of a session, which only this node accepts, and only for that document.
func qlikViewWeb(n *Node) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		q := r.URL.Query()
		mark := n.Name + " " + strings.ToLower(q.Get("view"))
		if q.Get("mark") != "" && q.Get("mark") != mark {
			w.WriteHeader(http.StatusConflict)
		}
		_, _ = io.WriteString(w, mark)
	}
}

func (u *qlikUser) click(document, mark string) (int, string) {
	u.browser.t.Helper()
	return u.send(http.MethodPost,
		"/QvAjaxZfc/QvsViewClient.aspx?mark="+url.QueryEscape(mark)+"&host=QVS%40qv1&view="+url.QueryEscape(document)+
			"&slot=&platform=browser.chrome&dpi=96&xrfkey=0123456789abcdef", fmt.Sprintf(`<update mark=%q view=%q/>`, mark, document))
}

// withQlikViewSettings runs a test twice: with the qlikview preset, and with only the document pattern that earlier releases gave.
func withQlikViewSettings(t *testing.T, test func(*Cluster), settings ...string) {
	t.Parallel()
	for name, preset := range map[string]map[string]string{
		"the preset": presets.All()["qlikview"], "an earlier setup": {"door.document_patterns": "?document={document}"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := qlikCluster(t, qlikViewWeb, api.ApplicationSpec{Hosts: []string{"bi.example"}, Settings: preset}, settings...)
				set(t, c.Node(1), "document.ignore_case", "true")
				c.Settle()
				test(c)
			})
		})
	}
}

func TestGrantsCoverQlikViewsDataRequests(t *testing.T) {
	withQlikViewSettings(t, func(c *Cluster) {
		for name, g := range map[string]api.GrantSpec{
			"sales": {Application: "bi", Document: "Sales*", To: []string{"signed-in"}},
			"hr":    {Application: "bi", Document: "HR*", To: []string{"user:ada"}},
		} {
			_, err := c.Node(1).API().PutGrant(c.T.Context(), name, g)
			testkit.OK(c.T, err)
		}
		c.Settle()
		ada, ben := newQlikUser(c, "ada"), newQlikUser(c, "ben")
		for target, forBen := range map[string]int{
			"GET /qlikview/index.htm": 200,
			"POST /QvAJAXZfc/AccessPoint.aspx?mark=&platform=browser.chrome&dpi=96":           200,
			"GET /QvAjaxZfc/QvsViewClient.aspx?public=only&name=Extensions/Map/Script.js":     200,
			"GET /QvAJAXZfc/opendoc.htm?document=Sales%2FEurope.qvw&host=QVS%40qv1":           200,
			"POST /QvAjaxZfc/QvsViewClient.aspx?mark=&view=sales%5Ceurope.qvw&slot=":          200,
			"GET /QvAJAXZfc/opendoc.htm?document=HR.qvw&host=QVS%40qv1":                       403,
			"GET /QvAJAXZfc/singleobject.htm?document=HR.qvw&object=CH01":                     403,
			"POST /QvAjaxZfc/QvsViewClient.aspx?mark=&host=QVS%40qv1&view=HR.qvw&slot=":       403,
			"GET /QvAjaxZfc/QvsViewClient.aspx?datamode=binary&name=CH01&stamp=0&view=HR.qvw": 403,
			"POST /QVAJAXZFC/QVSVIEWCLIENT.ASPX?VIEW=hr.qvw":                                  403,
			"POST /QvAjaxZfc/%51vsViewClient.aspx?view=HR.qvw":                                403,
			"POST /QvAjaxZfc/QvsViewClient.aspx?document=Sales.qvw&view=HR.qvw":               403,
			"POST /QvAjaxZfc/QvsViewClient.aspx?view=Sales.qvw&view=HR.qvw":                   403,
		} {
			method, target, _ := strings.Cut(target, " ")
			for b, want := range map[*qlikUser]int{ada: http.StatusOK, ben: forBen} {
				if got, _ := b.send(method, target, ""); got != want {
					c.T.Errorf("%s %s as %s: status %d, want %d", method, target, b.name, got, want)
				}
			}
		}
	})
}

func TestEachQlikViewTabStaysOnItsEngine(t *testing.T) {
	withQlikViewSettings(t, func(c *Cluster) {
		for document, node := range map[string]string{"sales.qvw": "n1", "hr.qvw": "n2"} {
			rule := api.RuleSpec{Resource: "bi:" + document, Condition: fmt.Sprintf("node.name == %q", node)}
			_, err := c.Node(1).API().PutRule(c.T.Context(), node, rule)
			testkit.OK(c.T, err)
		}
		c.Settle()
		b, marks := newQlikUser(c, "ada"), map[string]string{}
		for _, document := range []string{"Sales.qvw", "HR.qvw"} {
			b.send(http.MethodGet, "/QvAJAXZfc/opendoc.htm?document="+document+"&host=QVS%40qv1", "")
			_, marks[document] = b.click(document, "")
		}
		for _, document := range []string{"Sales.qvw", "HR.qvw", "Sales.qvw"} {
			if status, got := b.click(strings.ToLower(document), marks[document]); status != http.StatusOK {
				c.T.Errorf("a click in %s: status %d from %q, want 200 from %q", document, status, got, marks[document])
			}
		}
		if _, got := b.send(http.MethodPost, "/QvAjaxZfc/QvsViewClient.aspx?document=HR.qvw&view=Sales.qvw", ""); got != "n1 sales.qvw" {
			c.T.Errorf("a data request that also names another document reached %q, want n1", got)
		}
	}, "session.scope", "document")
}

func TestQlikSenseBrowserKeepsOneSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		sessions := 0
		proxy := func(n *Node) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				// Requests outside /bi/ come from the agent itself, not from the browser, so they get no session.
				if !strings.HasPrefix(r.URL.Path, "/bi/") {
					http.NotFound(w, r)
					return
				}
				mu.Lock()
				defer mu.Unlock()
				session, err := r.Cookie("X-Qlik-Session-bi")
				// Each node's proxy knows only its own sessions, so it replaces a cookie from another node.
				if err != nil || !strings.HasPrefix(session.Value, n.Name) {
					sessions++
					session = &http.Cookie{Name: "X-Qlik-Session-bi", Value: fmt.Sprint(n.Name, "-", sessions), Path: "/", HttpOnly: true}
					http.SetCookie(w, session)
				}
				switch {
				case r.Header.Get("Upgrade") == "":
					_, _ = io.WriteString(w, session.Value) // This value also serves as the token that /qps/csrftoken returns.
				case r.URL.Query().Get("qlik-csrf-token") != session.Value:
					w.WriteHeader(http.StatusForbidden)
				default:
					conn, _, _ := http.NewResponseController(w).Hijack()
					_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
						"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n")
					_ = conn.Close()
				}
			}
		}
		spec := api.ApplicationSpec{Hosts: []string{"bi.example/bi/"}, Settings: presets.All()["qliksense"]}
		b := newQlikUser(qlikCluster(t, proxy, spec, "placement.strategy", "loaded-document"), "ada")
		connect := func(app string) {
			t.Helper()
			_, token := b.send(http.MethodGet, "/bi/qps/csrftoken", "")
			status, _ := b.send(http.MethodGet, "/bi/app/"+app+"?reloadUri=x&qlik-csrf-token="+token, "", "Connection", "Upgrade",
				"Upgrade", "websocket", "Sec-WebSocket-Version", "13", "Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==", "Origin",
				"http://bi.example")
			if status != http.StatusSwitchingProtocols {
				t.Errorf("the WebSocket of %s: status %d, want 101", app, status)
			}
		}
		b.send(http.MethodGet, "/bi/hub/", "")
		connect("engineData")
		for _, app := range []string{"a", "b", "c", "d", "e"} {
			b.send(http.MethodGet, "/bi/sense/app/"+app+"/overview", "")
			connect(app)
		}
		b.send(http.MethodGet, "/bi/single/?appid=f&obj=x", "")
		connect("%3Ftransient%3D")
		connect("a") // an older tab reconnects
		mu.Lock()
		defer mu.Unlock()
		if sessions != 1 {
			t.Errorf("the hub and six apps took %d sessions in Qlik Sense, want 1", sessions)
		}
	})
}

func TestUserWithoutADomainRaisesAWarning(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		echo := func(*Node) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.Header.Get("Authorization")) }
		}
		spec := api.ApplicationSpec{Hosts: []string{"bi.example"}, Settings: map[string]string{"engine.identity": "qliksense"}}
		c := qlikCluster(t, echo, spec)
		expect := func(user string, token bool) {
			t.Helper()
			time.Sleep(5 * time.Second) // wait until the signing key is created
			_, got := newQlikUser(c, user).send(http.MethodGet, "/hub/", "")
			time.Sleep(10 * time.Second) // let any warning reach the other nodes
			l, err := c.Node(2).API().Warnings(t.Context())
			warns := strings.Contains(fmt.Sprint(l.Items), "usher application set bi --identity-name")
			if err != nil || (got != "") != token || warns == token {
				t.Errorf("%s: token %t, warning %t, %v; want %t, %t", user, got != "", warns, err, token, !token)
			}
		}
		expect("ada@corp.example", true)
		expect("ada", false)
		spec.Engines, spec.Settings["engine.identity_name"] = []string{"qlik*"}, `CORP\{name}`
		_, err := c.Node(1).API().PutApplication(t.Context(), "bi", spec)
		testkit.OK(t, err)
		expect("ada", true)
	})
}

func TestEngineIsVerifiedByConfiguredTLSName(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		site := qliktest.NewSite(t)
		public := site.TLS.Clone()
		public.ClientAuth = tls.NoClientCert
		c := New(t, 1, func(n *Node) {
			n.Config.Engines = []string{"sense=https://127.0.0.1:443"}
			n.Config.Engine = config.Engine{CA: filepath.Join(site.Dir, "root.pem"), TLSNames: []string{"sense=" + qliktest.ServerName}}
			qliktest.Serve(t, n.Host, "127.0.0.1:443", public, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		})
		resp, err := c.Browser().Get(c.Node(1).Door() + "/hub/")
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("GET /hub/: %v, %v; want 200", resp, err)
		}
		resp.Body.Close()
	})
}

func TestLicenseNotesWhenQlikApplicationUsesNoSeats(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client := New(t, 1).Node(1).API()
		_, err := client.ApplyLicense(t.Context(), api.LicenseSpec{Text: "NAMED_CALS;1", Serial: "1234", Control: "5678"})
		testkit.OK(t, err)
		for _, seats := range []bool{false, true} {
			spec := api.ApplicationSpec{Hosts: []string{"bi.example"}, Engines: []string{"qlik*"}, Seats: seats}
			_, err := client.PutApplication(t.Context(), "bi", spec)
			testkit.OK(t, err)
			if l, err := client.License(t.Context()); err != nil || strings.Contains(fmt.Sprint(l.Notes), "--seats") == seats {
				t.Errorf("with seats %t: notes %q, %v; want a note only without seats", seats, l.Notes, err)
			}
		}
	})
}
