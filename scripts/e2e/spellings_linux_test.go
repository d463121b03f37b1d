package e2e

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// spellingSeed is fixed, so that a failure can be repeated.
const spellingSeed = 183

// spelledFiles are the files of every server. Each contains its own name.
var spelledFiles = []string{
	"open/a b.txt", "index.html", "desk/users.csv", "desk/index.html", "hr/index.html", "rep/pay/index.html", "con/pay.txt",
}

// protection is a host, the commands that set it up, and the files that an anonymous user must not get from it.
type protection struct {
	host     string
	commands []string // ENGINE(FOLDER) is the server's URL. A library needs the folder, while other servers see the whole path.
	files    []string
}

func protections() []protection {
	const elsewhere, desk = " --setting door.allow_networks=192.0.2.0/24", " --prefix /desk/ --engine ENGINE(/desk)"
	reserve := func(pattern string) string { return "grant add --application grants --to user:ada --path " + pattern }

	return []protection{
		{"grants", []string{
			"application add grants --host grants --engine ENGINE()", "grant add --application grants --document * --to anyone",
			reserve("/desk/users.csv"), reserve("/hr"), reserve("/rep/pay/index.html"), reserve("/con/*"),
		}, []string{"desk/users.csv", "hr/index.html", "rep/pay/index.html", "con/pay.txt"}},
		{"prefix", []string{
			"application add prefix --host prefix --engine ENGINE()", "application add prefix-desk --host prefix" + desk,
			"grant add --application prefix-desk --document * --to user:ada",
		}, []string{"desk/users.csv", "desk/index.html"}},
		{"network", []string{
			"application add network --host network --engine ENGINE()", "application add network-desk --host network" + desk + elsewhere,
		}, []string{"desk/users.csv", "desk/index.html"}},
		{"root", []string{
			"application add root-open --host root --prefix /open/ --engine ENGINE(/open)",
			"application add root --host root --engine ENGINE()" + elsewhere,
		}, []string{"index.html", "desk/users.csv"}},
	}
}

// TestNoSpellingOfAPathReachesAProtectedFile asks real file servers for protected files through a door. Set USHER_BINARY to test an
// existing binary.
func TestNoSpellingOfAPathReachesAProtectedFile(t *testing.T) {
	testtier.E2E(t, "needs nginx, Python and Node.js, and runs agents as processes")
	binary := os.Getenv("USHER_BINARY")
	if binary == "" {
		binary = buildUsher(t)
	}

	root := t.TempDir()
	for _, name := range spelledFiles {
		testkit.OK(t, os.MkdirAll(filepath.Join(root, path.Dir(name)), 0o700))
		testkit.OK(t, os.WriteFile(filepath.Join(root, name), []byte(name), 0o600))
	}

	for _, server := range []string{"nginx", "python3", "node", "lenient", "library"} {
		t.Run(server, func(t *testing.T) {
			address := startFileServer(t, server, root)
			door := startProtectedSite(t, binary, root, address)

			for _, p := range protections() {
				testkit.OK(t, cluster.Until(t.Context(), time.Minute, "host "+p.host+" serves an open file", func(context.Context) error {
					if got := fetchAsWritten(t, door, p.host, "/open/%61%20b.txt"); got != spelledFiles[0] {
						return fmt.Errorf("got %q", got)
					}
					return nil
				}))
				checkProtection(t, p, door, address)
			}
		})
	}
}

// checkProtection tries spellings of all protected files. server is empty for a library, which only the door can reach.
func checkProtection(t *testing.T, p protection, door, server string) {
	random := rand.New(rand.NewPCG(spellingSeed, 0)) //nolint:gosec // The test must be repeatable.
	var leaked []string
	understood := 0

	for _, file := range p.files {
		for range 400 {
			target := spell(random, file)
			if slices.Contains(p.files, fetchAsWritten(t, door, p.host, target)) {
				leaked = append(leaked, target)
			}
			if server != "" && fetchAsWritten(t, server, p.host, target) == file {
				understood++
			}
		}
	}

	slices.SortFunc(leaked, func(a, b string) int { return cmp.Or(len(a)-len(b), strings.Compare(a, b)) })
	if leaked = slices.Compact(leaked); len(leaked) > 0 {
		t.Errorf("host %s gives protected files for %d spellings, such as %s", p.host, len(leaked), leaked[:min(len(leaked), 5)])
	}
	if server != "" && understood < 100 {
		t.Errorf("without the door, only %d spellings give the files of host %s, so the test shows little", understood, p.host)
	}
}

// spell returns a path that some server may take for a file's.
func spell(random *rand.Rand, file string) string {
	oneOf := func(all ...string) string { return all[random.IntN(len(all))] }
	folder, _ := strings.CutSuffix("/"+file, "index.html")
	p := oneOf("/"+file, folder, "/"+file, folder, "/"+strings.ReplaceAll(library.PathOf("site", file), "%", "%25"))

	for range random.IntN(4) {
		at := random.IntN(len(p))
		slash := strings.LastIndexByte(p[:at+1], '/')
		end := at + 1 + strings.IndexByte(p[at+1:]+"/", '/')
		up := oneOf("..", "..", "%2e%2e", ".%2E", "..;", "..%20", "%252e%252e")

		switch random.IntN(7) {
		case 0, 1:
			at = max(at, 1)
			if at < len(p) {
				p = fmt.Sprintf("%s%%%02x%s", p[:at], p[at], p[at+1:])
			}
		case 2:
			p = p[:at] + strings.ToUpper(p[at:end]) + p[end:]
		case 3:
			p = p[:slash] + oneOf("//", "/./", "/%2e/", "/;a/", `/\`, "/%2f", "//host/") + p[slash+1:]
		case 4:
			p = p[:slash] + oneOf("/x/", "/open/", "/open//", "/x%2fy/") + up + oneOf("/", "/", "%2f", `\`) + p[slash+1:]
		case 5:
			p = p[:end] + oneOf(";a", "%3ba", ".", "%20", "::$DATA", "%00", "%3f", "/") + p[end:]
		case 6:
			p = strings.Replace(p, oneOf("k", "K"), "%e2%84%aa", 1) // the Kelvin sign
		}
	}
	return p
}

// fetchAsWritten returns the body of the response to a GET. A client of net/http would clean the target.
func fetchAsWritten(t *testing.T, address, host, target string) string {
	c, err := new(net.Dialer).DialContext(t.Context(), "tcp", address)
	testkit.OK(t, err)
	defer c.Close()
	testkit.OK(t, c.SetDeadline(time.Now().Add(time.Minute)))

	// A monitor's session ends with its request.
	_, err = fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: %s\r\nUser-Agent: healthcheck\r\nConnection: close\r\n\r\n", target, host)
	testkit.OK(t, err)

	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil { // Python closes the connection if a path has a NUL.
		return ""
	}
	defer resp.Body.Close()

	body, _ := io.ReadAll(resp.Body) // A part of a file is compared too.
	return string(body)
}

// startFileServer serves root, and returns the server's address, or "" for a library.
func startFileServer(t *testing.T, server, root string) string {
	switch server {
	case "library":
		return ""
	case "lenient":
		return startLenientServer(t)
	}

	ports, err := cluster.FreePorts(t.Context(), 1)
	testkit.OK(t, err)
	address, dir := ports[0], t.TempDir()
	_, port, _ := net.SplitHostPort(address)

	const nodePath = "NODE_PATH=/usr/share/nodejs"
	config := filepath.Join(dir, "nginx.conf")
	commands := map[string]struct{ probe, run []string }{
		"nginx":   {[]string{"nginx", "-v"}, []string{"nginx", "-p", dir, "-e", "stderr", "-c", config}},
		"python3": {[]string{"python3", "-V"}, []string{"python3", "-m", "http.server", "--bind", "127.0.0.1", "--directory", root, port}},
		"node": {
			[]string{"env", nodePath, "node", "-e", "require('serve-static')"},
			[]string{"env", nodePath, "node", "testdata/file_server.js", port, root},
		},
	}[server]
	if exec.CommandContext(t.Context(), commands.probe[0], commands.probe[1:]...).Run() != nil {
		t.Skipf("NOT TESTED: %s fails", strings.Join(commands.probe, " "))
	}

	testkit.OK(t, os.WriteFile(config, fmt.Appendf(nil, `daemon off; master_process off; pid nginx.pid; events {}
		http { access_log off; server { listen %s; root %s; } client_body_temp_path a; proxy_temp_path b;
		fastcgi_temp_path c; uwsgi_temp_path d; scgi_temp_path e; }`, address, root), 0o600))

	p := &cluster.Process{Name: server, Log: filepath.Join(dir, "log"), Args: commands.run}
	testkit.OK(t, p.StartAt(t.Context(), address))
	t.Cleanup(func() { _ = p.Kill(context.Background()) })
	return address
}

// startLenientServer starts a mock of a Java server on Windows behind a second proxy. It decodes twice, folds case and strips semicolons.
func startLenientServer(t *testing.T) string {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		decoded, _, _ := strings.Cut(r.URL.Path, "?")
		if again, err := url.PathUnescape(decoded); err == nil {
			decoded = again
		}

		names := strings.Split(strings.ReplaceAll(decoded, `\`, "/"), "/")
		for i, name := range names {
			name, _, _ = strings.Cut(name, ";")
			name, _, _ = strings.Cut(name, "::$")
			if name = strings.TrimRight(name, " "); name != ".." {
				name = strings.TrimRight(name, ". ")
			}
			names[i] = name
		}

		asked := strings.Join(names, "/")
		if strings.HasSuffix(asked, "/") {
			asked += "index.html"
		}
		for _, file := range spelledFiles {
			if strings.EqualFold("/"+file, path.Clean(asked)) {
				_, _ = io.WriteString(w, file)
			}
		}
	}))
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// startProtectedSite starts an agent with all protections in front of a server, or of a library if that is "". It returns the door.
func startProtectedSite(t *testing.T, binary, root, server string) string {
	onlyOfApplications := []string{""} // Without an entry, the agent would refuse all engines.
	c, err := cluster.Open(t.Context(), cluster.Config{Binary: binary, Dir: t.TempDir(), Nodes: 1, Engines: onlyOfApplications, Libraries: true})
	testkit.OK(t, err)
	t.Cleanup(func() { testkit.OK(t, c.Close()) })

	run := func(args ...string) {
		a, err := c.Agents[0].Usher(t.Context(), args...)
		if err != nil || a.Status != 0 {
			t.Fatalf("%s: %v: %s", a.Line, err, a.Err)
		}
	}
	if server == "" {
		run("library", "add", "site")
	}

	for _, p := range protections() {
		for _, line := range p.commands {
			args := strings.Fields(line)
			for i, arg := range args {
				folder, isEngine := strings.CutPrefix(strings.TrimSuffix(arg, ")"), "ENGINE(")
				if isEngine && server == "" {
					args[i] = "library:site" + folder
				} else if isEngine {
					args[i] = "http://" + server
				}
			}
			run(append(args, "--yes")...)
		}
	}

	if server == "" {
		testkit.OK(t, cluster.Until(t.Context(), time.Minute, "the node has a replica", func(ctx context.Context) error {
			a, err := c.Agents[0].Usher(ctx, "file", "put", root, "site")
			if a.Status != 0 {
				return errors.New(a.Err)
			}
			return err
		}))
	}
	return c.Agents[0].Door
}
