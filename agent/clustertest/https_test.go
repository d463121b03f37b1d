package clustertest

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/fsm"
)

// visitor requests URLs as a browser does, with every host name resolving to one door.
type visitor struct {
	*http.Client
	t    *testing.T
	door *Node
}

// newVisitor gives the doors a certificate for *.example, and returns a visitor who trusts it.
func (c *Cluster) newVisitor(door *Node) *visitor {
	file, pair := c.selfSignedPFX("", 24*time.Hour, "*.example")
	c.succeeds(door.API().AddCertificate(c.T.Context(), api.CertificateFiles{Certificate: file}))
	roots, v := x509.NewCertPool(), &visitor{Client: c.Browser(), t: c.T, door: door}
	roots.AddCert(pair.Leaf)
	v.Jar, _ = cookiejar.New(nil)
	v.Transport = &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true, DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			_, port, _ := net.SplitHostPort(addr)
			return c.User.DialContext(ctx, network, v.door.Host.IP()+":"+port)
		},
	}
	return v
}

// visit returns the status and the Location header, or "closed". With a form, it sends a POST.
func (v *visitor) visit(address string, form url.Values, header ...string) string {
	method := http.MethodGet
	if form != nil {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(v.t.Context(), method, address, strings.NewReader(form.Encode()))
	testkit.OK(v.t, err)
	for pair := range slices.Chunk(append(header, "Accept", "text/html", "Content-Type", "application/x-www-form-urlencoded"), 2) {
		req.Header.Set(pair[0], pair[1])
	}
	res, err := v.Do(req)
	if err != nil {
		v.t.Logf("%s at %s: %v", address, v.door.Name, err)
		return "closed"
	}
	defer res.Body.Close()
	_, _ = io.Copy(io.Discard, res.Body)
	to := cmp.Or(res.Header.Get("Location"), strings.TrimPrefix(res.Header.Get("Refresh"), "0; url="))
	return strings.TrimSpace(fmt.Sprint(res.StatusCode, " ", to))
}

// follow follows redirects, and returns the last address with its result.
func (v *visitor) follow(address string, form url.Values) (last, result string) {
	for range 10 {
		status, to, _ := strings.Cut(v.visit(address, form), " ")
		if to == "" {
			return address, status
		}
		base, _ := url.Parse(address)
		next, err := base.Parse(to)
		testkit.OK(v.t, err)
		address, form = next.String(), nil
	}
	return address, "a loop"
}

// expect takes pairs of URLs and results.
func (v *visitor) expect(when string, pairs ...string) {
	v.t.Helper()
	for pair := range slices.Chunk(pairs, 2) {
		if got := v.visit(pair[0], nil); got != pair[1] {
			v.t.Errorf("%s: GET %s at %s: %s, want %s", when, pair[0], v.door.Name, got, pair[1])
		}
	}
}

// twoEngines gives a node the engines wiki and other, which respond to every path.
func twoEngines(t *testing.T) func(*Node) {
	return func(n *Node) {
		listen(t, n, "127.0.0.1:3000", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		listen(t, n, "127.0.0.1:3001", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		n.Config.Engines = []string{"wiki=http://127.0.0.1:3000", "other=http://127.0.0.1:3001"}
	}
}

// siteSpec returns an application with the engine of that name. settings holds pairs of keys and values.
func siteSpec(engine, host string, settings ...string) api.ApplicationSpec {
	spec := api.ApplicationSpec{Hosts: []string{host}, Engines: []string{engine}, Settings: map[string]string{}}
	for pair := range slices.Chunk(settings, 2) {
		spec.Settings[pair[0]] = pair[1]
	}
	return spec
}

func (c *Cluster) putSite(name, host string, settings ...string) api.Application {
	c.T.Helper()
	a, err := c.Node(1).API().PutApplication(c.T.Context(), name, siteSpec(name, host, settings...), api.Widen(api.WidenAllow))
	testkit.OK(c.T, err)
	c.Settle()
	return a
}

func TestHTTPSPortsOpenAndCloseWithTheirApplications(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, twoEngines(t))
		v := c.newVisitor(c.Node(2))
		c.putSite("wiki", "wiki.example")
		c.putSite("other", "other.example")
		v.expect("before", "https://wiki.example/", "closed", "http://wiki.example/", "closed", "http://wiki.example:8080/", "200")

		if a := c.putSite("wiki", "wiki.example", "door.https", "true"); len(a.HostProblems) > 0 {
			t.Errorf("the application has the problems %q, want none", a.HostProblems)
		}
		c.JoinNode(c.Add())
		c.Settle()
		for _, v.door = range c.Up() {
			v.expect("with door.https",
				"https://wiki.example/a", "200",
				"http://wiki.example/a%2Fb?c=d", "308 https://wiki.example/a%2Fb?c=d",
				"http://wiki.example:8080/a", "308 https://wiki.example/a",
				"http://wiki.example:8080/usher/status", "200",
				"http://other.example:8080/", "200",
				"https://other.example/", "404", "http://other.example/", "404", "http://unknown.example/", "404",
				"http://other.example/.well-known/acme-challenge/x", "404",
				"https://other.example/usher/status", "200")
		}
		if all, err := c.Node(1).API().ApplicationStatus(t.Context()); err != nil || all.Items[1].URL != "https://wiki.example/" {
			t.Errorf("ApplicationStatus() = %+v, %v; want the URL https://wiki.example/", all.Items, err)
		}

		// Only a trusted proxy can say that the user is on HTTPS.
		for _, want := range []string{"308 https://wiki.example/", "200"} {
			if got := v.visit("http://wiki.example:8080/", nil, "X-Forwarded-Proto", "https"); got != want {
				t.Errorf("GET with X-Forwarded-Proto: %s, want %s", got, want)
			}
			set(t, c.Node(1), "door.trusted_networks", "10.9.9.0/24")
			c.Settle()
		}

		// The cluster's value is for the default application alone.
		set(t, c.Node(1), "door.https", "true")
		c.putSite("wiki", "bi.example/wiki/", "door.https", "true", "door.strip_prefix", "true")
		set(t, c.Node(1), "door.https_port", "8443")
		set(t, c.Node(1), "door.http_port", "8080")
		c.Settle()
		v.expect("on other ports", "https://bi.example/wiki/", "closed", "http://bi.example/wiki/", "closed",
			"http://bi.example:8080/wiki/a", "308 https://bi.example:8443/wiki/a", "https://bi.example:8443/wiki/a", "200",
			"http://unknown.example:8080/", "308 https://unknown.example:8443/", "https://other.example:8443/", "404")

		set(t, c.Node(1), "door.https", "false")
		c.putSite("wiki", "wiki.example")
		v.expect("afterward", "https://wiki.example:8443/", "closed", "http://wiki.example:8080/", "200")
	})
}

func TestHTTPSPortInUseIsRefusedHereAndReportedElsewhere(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, twoEngines(t))
		n1, n2 := c.Node(1), c.Node(2)
		v := c.newVisitor(n2)
		squatter, err := n2.Host.Listen(t.Context(), "tcp", n2.Host.IP()+":443")
		testkit.OK(t, err)
		const want = "node n2 cannot open port 443: 10.0.0.2:443 is in use by another program"
		_, err = n2.API().PutApplication(t.Context(), "wiki", siteSpec("wiki", "wiki.example", "door.https", "true"))
		if !strings.Contains(fmt.Sprint(err), want) || n2.Agent.View().Application("wiki") != nil {
			t.Fatalf("PutApplication at n2: %v, want the error %q and no application", err, want)
		}
		if a := c.putSite("wiki", "wiki.example", "door.https", "true"); len(a.HostProblems) != 1 || !strings.Contains(a.HostProblems[0], want) {
			t.Errorf("PutApplication at n1 reports %q, want %q", a.HostProblems, want)
		}
		warned := func() bool {
			all, _ := n2.API().Warnings(t.Context())
			return slices.ContainsFunc(all.Items, func(w api.Warning) bool { return strings.Contains(w.Text, want) })
		}
		c.Eventually(time.Minute, "the warning", warned)
		for value, want := range map[string]string{"14747": "cannot open port 14747", "80": "would both be 80"} {
			if _, err := n1.API().SetSetting(t.Context(), "door.https_port", value); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("set door.https_port %s: %v, want the error %q", value, err, want)
			}
		}
		testkit.OK(t, squatter.Close())
		c.Eventually(time.Minute, "the end of the warning", func() bool { return !warned() })
		v.expect("once the port is free", "https://wiki.example/", "200")
	})
}

func TestBrokenHTTPSIsCriticalAtEveryNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, twoEngines(t))
		n1, n2 := c.Node(1), c.Node(2)
		v := c.newVisitor(n2)
		// An empty want means that no door refuses users.
		reports := func(when, want string) {
			t.Helper()
			c.Eventually(time.Minute, fmt.Sprintf("the refusal %q at n1 %s", want, when), func() bool {
				all, err := n1.API().Warnings(t.Context())
				i := slices.IndexFunc(all.Items, func(w api.Warning) bool { return w.Code == api.WarnNewUsersRefused })
				if i < 0 {
					return err == nil && want == ""
				}
				return want != "" && strings.Contains(all.Items[i].Text, want) && all.Items[i].Severity == api.SeverityCritical
			})
		}
		squatter, err := n2.Host.Listen(t.Context(), "tcp", n2.Host.IP()+":443")
		testkit.OK(t, err)
		c.putSite("wiki", "wiki.example", "door.https", "true")
		reports("while the port is in use", "at the door of n2: port 443 cannot be opened")
		v.expect("while the port is in use", "http://wiki.example:8080/usher/status", "503")
		set(t, n1, "door.trusted_networks", "10.9.9.0/24")
		reports("if a proxy may have the port", "")
		v.expect("if a proxy may have the port", "http://wiki.example:8080/usher/status", "200")
		c.succeeds(n1.API().UnsetSetting(t.Context(), "door.trusted_networks"))
		reports("without the proxy", "port 443")
		testkit.OK(t, squatter.Close())
		reports("once the port is free", "")
		v.expect("once the port is free", "http://wiki.example:8080/usher/status", "200")

		c.putSite("wiki", "wiki.elsewhere", "door.https", "true")
		reports("without a certificate", "no certificate for wiki.elsewhere")

		c.putSite("wiki", "wiki.example", "door.https", "true")
		c.succeeds(n1.API().PutProvider(t.Context(), "own", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}))
		c.succeeds(n1.API().PutUser(t.Context(), "ada", api.UserChange{Password: "ada's password"}))
		c.succeeds(n1.API().UseProvider(t.Context(), "own", api.ProviderUse{}))
		reports("with sign-in", "")
		c.putSite("wiki", "wiki.example")
		reports("without door.https", "HTTPS is off for wiki.example")
		c.putSite("wiki", "wiki.example", "door.https", "true")
		reports("with door.https again", "")
	})
}

// This is the state of a cluster that was upgraded behind a proxy that door.trusted_networks lacks.
func TestSignInHostThatNeverHadHTTPSIsOnlyANotice(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, twoEngines(t))
		n1 := c.Node(1)
		c.putSite("wiki", "wiki.example")
		set(t, n1, "door.trusted_networks", "10.9.9.0/24")
		c.succeeds(n1.API().PutProvider(t.Context(), "own", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}))
		c.succeeds(n1.API().PutUser(t.Context(), "ada", api.UserChange{Password: "ada's password"}))
		c.succeeds(n1.API().UseProvider(t.Context(), "own", api.ProviderUse{URL: "https://wiki.example"}))
		c.succeeds(n1.API().UnsetSetting(t.Context(), "door.trusted_networks"))
		reports := func(when string, want ...string) {
			t.Helper()
			time.Sleep(10 * time.Second)
			all, err := n1.API().Warnings(t.Context())
			testkit.OK(t, err)
			var got []string
			for _, w := range all.Items {
				if strings.Contains(w.Text, "HTTPS is off") {
					got = append(got, w.Code+" "+w.Severity)
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("warnings that HTTPS is off %s = %q, want %q", when, got, want)
			}
		}
		reports("without a certificate")
		c.newVisitor(n1)
		reports("with a certificate", "notice warning")
		set(t, n1, "door.trusted_networks", "10.9.9.0/24")
		reports("once the proxy is listed")
	})
}

func TestFailedFirstOrderIsCriticalIfUsersNeedTheCertificate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, twoEngines(t))
		c.putSite("wiki", "wiki.example")
		root := c.serveDirectory(http.NotFound)
		c.setACME("root", root, "directory", "https://ca/absent")
		reports := func(when, severity string) {
			t.Helper()
			c.Eventually(time.Minute, "a failed order with the severity "+severity+" "+when, func() bool {
				all, _ := c.Node(2).API().Warnings(t.Context())
				return slices.ContainsFunc(all.Items, func(w api.Warning) bool {
					return w.ID == "certificate_failed/wiki.example" && w.Severity == severity
				})
			})
		}
		reports("while wiki uses plain HTTP", api.SeverityWarning)
		c.putSite("wiki", "wiki.example", "door.https", "true")
		reports("while its redirects wait", api.SeverityWarning)
		c.succeeds(c.Node(1).API().UnsetSetting(t.Context(), "door.https_pending"))
		reports("once its users are redirected", api.SeverityCritical)
	})
}

func TestDoorWithoutHTTPSPortFailsItsProbeOnlyIfAnotherDoorServes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, twoEngines(t))
		n1, n2 := c.Node(1), c.Node(2)
		c.putSite("wiki", "wiki.example", "door.https", "true")
		v1, v2 := c.newVisitor(n1), c.newVisitor(n2)
		var squatters []io.Closer
		for _, n := range []*Node{n1, n2} {
			n.Stop()
			ln, err := n.Host.Listen(t.Context(), "tcp", n.Host.IP()+":443")
			testkit.OK(t, err)
			squatters = append(squatters, ln)
			n.Start()
		}
		probes := func(when, want1, want2 string) {
			t.Helper()
			time.Sleep(time.Minute)
			for range 10 { // The doors must not take turns.
				v1.expect(when, "http://wiki.example:8080/usher/status", want1)
				v2.expect(when, "http://wiki.example:8080/usher/status", want2)
				time.Sleep(time.Second)
			}
		}
		probes("while both lack the port", "200", "200")
		testkit.OK(t, squatters[0].Close())
		probes("while only n2 lacks the port", "200", "503")
		n1.Stop()
		time.Sleep(time.Minute)
		v2.expect("after n1 has stopped", "http://wiki.example:8080/usher/status", "200")
		testkit.OK(t, squatters[1].Close())
	})
}

func TestClusterFileImportAndResetDoNotTakeAPortInUse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := New(t, 1).Node(1)
		ctx, client := t.Context(), n.API()
		serveAt(t, n.Host, ":443")
		apply := func(file string) error {
			_, err := client.ApplyCluster(ctx, api.ClusterApply{File: []byte(file)}, api.Widen(api.WidenAllow))
			return err
		}
		refused := func(what string, err error, want string) {
			t.Helper()
			if secure, _ := n.Agent.View().HTTPSPorts(); !strings.Contains(fmt.Sprint(err), want) || secure == 443 {
				t.Fatalf("%s: %v and the port %d, want the error %q and no change", what, err, secure, want)
			}
		}
		const wiki = "applications:\n  wiki: {hosts: [wiki.example], engine_urls: ['http://127.0.0.1:3000'], settings: {door.https: 'true'}}\n"
		const inUse = "cannot open port 443"
		refused("apply an application", apply(wiki), inUse)
		refused("apply a setting", apply("settings: {door.https: 'true'}\n"), inUse)
		refused("apply an engine's port", apply("settings: {door.https_port: '3000'}\n"+wiki), "where application wiki has its engine")

		_, err := client.ImportSettings(ctx, api.Settings{Settings: map[string]string{"door.https": "true", "door.https_port": "8443"}})
		testkit.OK(t, err)
		_, err = client.UnsetSetting(ctx, "door.https_port")
		refused("unset", err, inUse)
		_, err = client.ImportSettings(ctx, api.Settings{Settings: map[string]string{"door.https": "true"}, Reset: true})
		refused("import with reset", err, inUse)

		synctest.Wait() // The door opens its ports.
		testkit.OK(t, apply("settings: {door.https_port: '80', door.http_port: '8443'}\n"+wiki))
	})
}

func TestHTTPSPortsFollowTheNodesOwnDoor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, twoEngines(t), func(n *Node) {
			if n.Config.Door.ProxyProtocol = n.Name == "n1"; n.Name == "n2" {
				n.Config.Door.TLS = "cluster"
			}
		})
		v := c.newVisitor(c.Node(2))
		set(t, c.Node(1), "door.trusted_networks", "10.9.9.0/24")
		c.putSite("wiki", "wiki.example", "door.https", "true")
		v.expect("with TLS of its own", "https://wiki.example/", "closed", "http://wiki.example/", "closed", "https://wiki.example:8080/", "200")

		v.door = c.Node(1)
		v.expect("without a PROXY header", "https://wiki.example/", "closed", "http://wiki.example/", "closed")
		transport := v.Transport.(*http.Transport)
		dial := transport.DialContext
		transport.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			if err == nil {
				_, err = io.WriteString(conn, "PROXY TCP4 192.0.2.7 198.51.100.1 51234 443\r\n")
			}
			return conn, err
		}
		v.expect("with a PROXY header", "https://wiki.example/", "200", "http://wiki.example/", "308 https://wiki.example/")
	})
}

func TestHTTPSApplicationGetsItsCertificateThroughEitherPort(t *testing.T) {
	eachChallenge(t, func(t *testing.T, challenge string) {
		p := newPebble(t, 1, challenge, 3600, func(n *Node) {
			n.Config.Door.TLS, n.Config.Door.Redirect, n.Config.Door.Listen = "", "", n.Host.IP()+":8000"
		})
		n := p.Node(1)
		set(t, n, "door.https_port", challengePorts["tls-alpn-01"][1:])
		set(t, n, "door.http_port", challengePorts["http-01"][1:])
		// Neither restricted access nor the default application, which has the rest of the host, may block the challenge.
		set(t, n, "door.allow_networks", "192.0.2.0/24")
		p.succeeds(n.API().PutApplication(t.Context(), "bi", siteSpec("*", "bi.example/wiki/", "door.https", "true")))
		p.Eventually(time.Minute, "the certificate", func() bool { return p.verifiedLeaf(n.Host.IP()+":8080", "bi.example", p.root) != nil })
	})
}

func TestProviderUseProtectsApplicationsAtEveryDoor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, twoEngines(t))
		v, client := c.newVisitor(c.Node(2)), c.Node(2).API()
		refuses := func(address, want string) {
			t.Helper()
			_, err := client.UseProvider(t.Context(), "own", api.ProviderUse{URL: address})
			if source := textSetting(c.Node(2), "user.source"); !strings.Contains(fmt.Sprint(err), want) || source != "none" {
				t.Fatalf("UseProvider with the URL %q: %v, and user.source is %s; want the error %q and no change", address, err, source, want)
			}
		}
		refuses("", "there is no provider")
		c.succeeds(client.PutProvider(t.Context(), "own", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}))
		refuses("", "no HTTPS address")
		refuses("http://wiki.example", "requires https")
		refuses("https://wiki.example", "no local user")
		c.succeeds(client.PutUser(t.Context(), "ada", api.UserChange{Password: "ada's password"}))
		refuses("https://wiki.example", "no door serves")
		c.putSite("wiki", "wiki.example", "door.https", "true")
		c.putSite("other", "other.example")
		refuses("", "sign in to application other")
		refuses("http://localhost:8080", "sign in to application other")
		c.putSite("other", "other.example", "door.https", "true")
		refuses("", "several HTTPS hosts")
		c.putSite("other", "other.example", "user.source", "none")
		refuses("https://wiki.example:8080", "no door serves HTTPS on the port")

		used, err := client.UseProvider(t.Context(), "own", api.ProviderUse{})
		if err != nil || used.URL != "https://wiki.example" || len(used.Warnings) != 1 || !strings.Contains(used.Warnings[0], "application other") {
			t.Fatalf("UseProvider() = %+v, %v; want https://wiki.example and a warning that application other stays open", used, err)
		}
		c.Settle()
		if all, err := client.ApplicationStatus(t.Context()); err != nil || all.Items[0].URL != "http://other.example:8080/" {
			t.Errorf("ApplicationStatus() = %+v, %v; want the URL http://other.example:8080/", all.Items, err)
		}
		signIn := func(start string) {
			t.Helper()
			v.Jar, _ = cookiejar.New(nil)
			form, _ := v.follow(start, nil)
			if !strings.HasPrefix(form, used.URL+"/usher/sign-in/password?") {
				t.Fatalf("GET %s at %s ends at %s, want the password form", start, v.door.Name, form)
			}
			if at, got := v.follow(form, url.Values{"username": {"ada"}, "password": {"ada's password"}}); got != "200" ||
				at != "https://wiki.example/page" {
				t.Fatalf("the sign-in at %s ends at %s with %s, want https://wiki.example/page with 200", v.door.Name, at, got)
			}
		}
		signIn("http://wiki.example:8080/page")
		c.succeeds(client.UseProvider(t.Context(), "own", api.ProviderUse{}))
		c.Settle()
		for _, v.door = range c.Up() {
			v.expect("after repeating the command", "https://wiki.example/page", "200")
		}

		// The sign-in host may belong to an application without door.https, of which the port then serves only those pages.
		used, err = client.UseProvider(t.Context(), "own", api.ProviderUse{URL: "https://other.example"})
		testkit.OK(t, err)
		c.Settle()
		signIn("https://wiki.example/page")
		v.expect("at the sign-in host", "https://other.example/", "404")
	})
}

func TestProviderUseTestsTheProviderWithItsSecretAndTheNewURL(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		c.startProvider()
		client, spec := c.Node(1).API(), providerSpec()
		set(t, c.Node(1), "door.trusted_networks", "192.0.2.0/24")
		for _, spec.Secret = range []string{"wrong", "secret"} {
			c.succeeds(client.PutProvider(t.Context(), "corp", spec))
			used, err := client.UseProvider(t.Context(), "corp", api.ProviderUse{URL: signInURL})
			want := spec.Secret == "secret"
			if inUse := fsm.SignInProvider.In(c.Node(1).Agent.View()) == "corp"; (err == nil) != want || inUse != want || (used.Callback != "") != want {
				t.Errorf("UseProvider with the secret %q = %+v, %v; want success and a callback: %t", spec.Secret, used, err, want)
			}
		}
	})
}

// The test only reads plans for previews of the state, so that no agent ever has Let's Encrypt as its CA.
func TestAcceptedTermsCoverOnlyHostsWithHTTPS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, twoEngines(t))
		set(t, c.Node(1), "sign_in.url", "https://Login.example")
		c.putSite("wiki", "wiki.example", "door.https", "true", "user.source", "sign-in")
		c.putSite("other", "secret.example")
		for _, tt := range []struct{ terms, directory, ca, hosts string }{
			{"false", "", "", ""},
			{"true", "", fsm.LetsEncrypt, "login.example wiki.example"},
			{"true", "https://ca/dir", "https://ca/dir", "login.example secret.example wiki.example"},
		} {
			v, err := c.Node(1).Agent.View().Preview(
				&fsm.SetSetting{Key: "acme.accept_terms", Value: tt.terms}, &fsm.SetSetting{Key: "acme.directory", Value: tt.directory})
			testkit.OK(t, err)
			hosts := slices.DeleteFunc([]string{"login.example", "secret.example", "wiki.example"},
				func(host string) bool { return !doorcerts.PlanOf(v).Orders(host) })
			if got := strings.Join(hosts, " "); got != tt.hosts || v.CA() != tt.ca {
				t.Errorf("%+v: the cluster orders %q from %q", tt, got, v.CA())
			}
		}
	})
}
