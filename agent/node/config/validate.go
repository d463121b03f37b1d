package config

import (
	"fmt"
	"net"
	"net/netip"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// maxSocketPath fits sockaddr_un on every system: 104 bytes on darwin, with the terminating zero.
const maxSocketPath = 103

// Validate makes all checks that need no access to the machine, and returns every failure as Problems. Problems.Locate adds where
// each value came from. Engine URLs are checked later, when the engines are opened.
func (c Config) Validate() error {
	v := &validator{}
	v.node(c)
	v.cluster(c.Cluster)
	v.door(c.Door)
	v.api(c.API)
	v.ports(c)
	v.engines(c)
	v.qlik(c.Engine.Qlik)
	v.programs(c.Programs)
	v.library(c.Library)
	v.process(c)
	return v.problems.errOrNil()
}

type validator struct{ problems Problems }

func (v *validator) add(key, next, what string, args ...any) {
	v.problems = append(v.problems, Problem{Key: key, What: fmt.Sprintf(what, args...), Next: next})
}

func (v *validator) node(c Config) {
	if c.DataDir == "" {
		v.add("data_dir", "give --data-dir DIR", "no data directory is configured")
	}
	switch {
	case c.Node.Name == "":
		v.add("node.name", "give --name NAME", "the machine's host name cannot be used as a node name")
	case !peer.ValidName(c.Node.Name):
		v.add("node.name", "use 1 to 63 characters from a-z, 0-9, '-' and '.', beginning and ending with a letter or digit",
			"%q is not a valid name", truncate(c.Node.Name))
	}
}

func (v *validator) cluster(c Cluster) {
	for _, network := range c.ExtraNetworks {
		if _, err := netip.ParsePrefix(network); err != nil {
			v.add("cluster.extra_networks", "write it like 10.0.1.0/24", "%q is not a network", truncate(network))
		}
	}
	v.listen("cluster.bind", c.Bind)
	if c.Advertise != "" {
		if _, err := parseAdvertise(c.Advertise); err != nil {
			v.add("cluster.advertise", "give an address, an interface's name or a network, with an optional :port", "%v", err)
		}
	}
	for _, j := range c.Join {
		if !validContact(j) {
			v.add("cluster.join", "give HOST or HOST:PORT of a cluster node; the default port is "+DefaultClusterPort,
				"%q is not a valid address", truncate(j))
		}
	}
	switch {
	case c.Bootstrap == "":
	case !peer.ValidName(c.Bootstrap):
		v.add("cluster.bootstrap", "give the name of the first node", "%q is not a valid name", truncate(c.Bootstrap))
	case c.SecretFile == "" || len(c.Join) == 0:
		v.add("cluster.bootstrap", "give --cluster-secret-file, and --join for every node",
			"a cluster secret and join addresses are required")
	}
	if c.ElectionTimeout < 50*time.Millisecond || c.ElectionTimeout > time.Minute {
		v.add("cluster.election_timeout", "use 50ms to 1m, the same on all nodes", "%s is out of range", c.ElectionTimeout)
	}
}

func (v *validator) door(d Door) {
	v.listen("door.listen", d.Listen)
	v.doorTLS(d)
	if d.DNS != "" {
		v.listen("door.dns", d.DNS)
	}
	if d.PublicName != "" && !ValidHost(d.PublicName) {
		v.add("door.public_name", "give a host name or an address, without scheme and path", "%q is not a valid host name",
			truncate(d.PublicName))
	}
}

func (v *validator) doorTLS(d Door) {
	switch {
	case d.TLS != "" && d.TLS != TLSInternal && d.TLS != TLSCluster:
		v.add("door.tls", "use cluster or internal, or leave it out and give --door-cert and --door-key", "%q is not a valid value",
			truncate(d.TLS))
	case d.TLS != "" && len(d.TLSCerts)+len(d.TLSKeys) > 0:
		v.add("door.tls", "leave one of them out", "--door-tls %s and --door-cert cannot both be given", d.TLS)
	case len(d.TLSCerts) != len(d.TLSKeys) && (len(d.TLSKeys) > 0 || slices.ContainsFunc(d.TLSCerts, needsKey)):
		v.add("door.tls_cert", "give one --door-key for each --door-cert, in the same order", "there are %d certificates and %d keys",
			len(d.TLSCerts), len(d.TLSKeys))
	case slices.Contains(d.TLSCerts, "") || slices.Contains(d.TLSKeys, ""):
		v.add("door.tls_cert", "give the name of a PEM file", "a file name is empty")
	case d.Redirect != "" && len(d.TLSCerts) == 0 && d.TLS == "":
		v.add("door.redirect", "give --door-cert and --door-key or --door-tls, or leave --door-redirect out",
			"the door has no TLS to redirect users to")
	}
	if d.Redirect != "" {
		v.listen("door.redirect", d.Redirect)
	}
}

// needsKey reports whether a certificate file needs a key file. A PFX file contains its key.
func needsKey(path string) bool {
	path = strings.ToLower(path)
	return !strings.HasSuffix(path, ".pfx") && !strings.HasSuffix(path, ".p12")
}

func (v *validator) api(a API) {
	if a.Listen == "" && a.Socket == "" {
		v.add("api.socket", "enable --api or --socket", "the admin API has neither a socket nor a port")
	}
	if a.SocketGroup != "" && a.Socket == "" {
		v.add("api.socket_group", "remove --socket-group, or enable --socket", "a socket group is set, but the socket is disabled")
	}
	if len(a.Socket) > maxSocketPath {
		v.add("api.socket", "give a shorter path with --socket, or --socket off", "the path has %d bytes, and the maximum is %d",
			len(a.Socket), maxSocketPath)
	}
	switch {
	case a.TLS != "" && a.TLS != TLSInternal:
		v.add("api.tls", "use internal, or leave it out and give --api-cert and --api-key", "%q is not a valid value", truncate(a.TLS))
	case a.TLS != "" && a.TLSCert+a.TLSKey != "":
		v.add("api.tls", "leave one of them out", "--api-tls internal and --api-cert cannot both be given")
	case (a.TLSCert == "") != (a.TLSKey == "") && needsKey(a.TLSCert):
		v.add("api.tls_cert", "give both --api-cert and --api-key, or neither", "a certificate and its key must be given together")
	}
	// A key without a certificate has been reported above, so it is not reported again here.
	if a.Listen != "" && v.listen("api.listen", a.Listen) && !a.HasTLS() && a.TLSKey == "" && !isLoopback(a.Listen) {
		v.add("api.listen", "give --api-cert and --api-key or --api-tls internal, or listen on 127.0.0.1",
			"%s can be reached from other machines, and tokens must not be sent unencrypted", a.Listen)
	}
	for _, n := range a.Names {
		if !ValidHost(n) {
			v.add("api.names", "give a host name or an address, without port", "%q is not a valid host name", truncate(n))
		}
	}
}

// ports finds listeners that conflict.
func (v *validator) ports(c Config) {
	all := []struct{ key, addr string }{
		{"cluster.bind", c.Cluster.Bind}, {"door.listen", c.Door.Listen}, {"api.listen", c.API.Listen}, {"door.redirect", c.Door.Redirect},
		{"engine.qlik_hook", c.Engine.Qlik.Hook}, {"door.dns", c.Door.DNS},
	}
	for i, a := range all {
		for _, b := range all[:i] {
			if portsConflict(a.addr, b.addr) {
				v.add(a.key, "give one of the two another port", "%s is already used by %s", a.addr, b.key)
			}
		}
	}
}

func (v *validator) engines(c Config) {
	if len(c.Engines) > 1 && slices.Contains(c.Engines, NoEngine) {
		v.add("engines", "give either \"none\" or a list of engines", "%q cannot be combined with engines", NoEngine)
	}
	if slices.Contains(c.Engines, "") {
		v.add("engines", "give a URL such as http://127.0.0.1:3838", "the URL of an engine is empty")
	}
	library, isLibrary := c.DocumentsLibrary()
	switch {
	case c.HasBuiltin() && c.Engine.Documents == "":
		v.add("engine.documents", "give --documents DIR", "the built-in engine needs a directory of CSV files")
	case isLibrary && !peer.ValidName(library):
		v.add("engine.documents", "write library:NAME, such as library:documents", "%q does not name a library",
			truncate(c.Engine.Documents))
	case !c.HasBuiltin() && c.Engine.Documents != "":
		v.add("engine.documents", "give --engine builtin too, or leave the directory out", "only the built-in engine reads documents")
	}
	if h := c.Engine.Health; h != "tcp" && (!strings.HasPrefix(h, "/") || strings.ContainsAny(h, " #\t\r\n")) {
		v.add("engine.health", "give a path such as /healthz, or tcp", "%q is not a path", truncate(h))
	}
}

// programs checks that each configured program has the form NAME=/PATH ARGUMENT ... It does not access the files, which the agent checks
// when it starts.
func (v *validator) programs(all []string) {
	for _, p := range all {
		name, command, _ := strings.Cut(p, "=")
		if strings.Count(command, `"`)%2 != 0 {
			v.add("programs", "close the quote", "program %q has an unclosed double quote", truncate(name))
		}
		if !peer.ValidName(name) || !filepath.IsAbs(strings.ReplaceAll(strings.TrimLeft(command, " "), `"`, "")) {
			v.add("programs", "write NAME=/PATH ARGUMENT ..., such as nightly=/usr/local/bin/nightly --full",
				"%q is not a name followed by an absolute path", truncate(p))
		}
	}
}

func (v *validator) library(l Library) {
	if l.Dir != "" && !filepath.IsAbs(l.Dir) {
		v.add("library.dir", "give an absolute path, such as /srv/usher", "%q is a relative path", truncate(l.Dir))
	}
	for i, f := range l.Folders {
		name, dir, _ := strings.Cut(f, "=")
		if !peer.ValidName(name) || !filepath.IsAbs(dir) {
			v.add("library.folders", "write NAME=/PATH, such as documents=/data/documents",
				"%q is not a library name followed by an absolute path", truncate(f))
		}
		if slices.ContainsFunc(l.Folders[:i], func(o string) bool {
			return strings.HasPrefix(o, name+"=") || strings.HasSuffix(o, "="+dir)
		}) {
			v.add("library.folders", "give each library one folder of its own", "%q repeats a library or a folder", truncate(f))
		}
	}
}

// LibraryFolders returns the folders in Library.Folders by library name.
func (c Config) LibraryFolders() map[string]string {
	out := map[string]string{}
	for _, f := range c.Library.Folders {
		name, dir, _ := strings.Cut(f, "=")
		out[name] = dir
	}
	return out
}

func isBuiltin(engine string) bool {
	return engine == "builtin" || strings.HasSuffix(engine, "=builtin") && !strings.Contains(engine, "://")
}

func (v *validator) process(c Config) {
	if _, err := logs.ParseLevel(c.Log.Level); err != nil {
		v.add("log.level", "use debug, info, warn or error", "%q is not a log level", truncate(c.Log.Level))
	}
	if f := logs.Format(c.Log.Format); f != logs.JSON && f != logs.Console {
		v.add("log.format", "use json or console", "%q is not a log format", truncate(c.Log.Format))
	}
	for _, pattern := range c.Engine.Logs {
		if _, err := path.Match(filepath.ToSlash(pattern), ""); err != nil || !filepath.IsAbs(pattern) || strings.Contains(pattern, "**") {
			v.add("engine.logs", "use an absolute path, with * for any part of one name", "%q is not a pattern of files", truncate(pattern))
		}
	}
	if c.Stop.Timeout < 0 || c.Stop.Timeout > time.Hour {
		v.add("stop.timeout", "use 0s to 1h", "%s is out of range", c.Stop.Timeout)
	}
}

// listen checks a host:port to listen on, and reports whether it is valid.
func (v *validator) listen(key, addr string) bool {
	host, port, err := net.SplitHostPort(addr)
	_, portErr := strconv.ParseUint(port, 10, 16)
	switch {
	case err != nil:
		v.add(key, "write HOST:PORT, or :PORT for all addresses", "%q is not a valid address", truncate(addr))
	case portErr != nil:
		v.add(key, "use a port from 1 to 65535", "%q has no valid port", truncate(addr))
	case host != "" && host != "localhost" && !validIP(host):
		v.add(key, "give an IP address of this machine, or omit the host to listen on all addresses", "%q is a name, not an address",
			truncate(host))
	default:
		return true
	}
	return false
}

// portsConflict reports whether two listeners need the same port of the same address.
func portsConflict(a, b string) bool {
	ah, ap, err := net.SplitHostPort(a)
	if err != nil {
		return false
	}
	bh, bp, err := net.SplitHostPort(b)
	if err != nil || ap != bp || ap == "0" {
		return false
	}
	return ah == bh || isWildcard(ah) || isWildcard(bh)
}

func isWildcard(host string) bool {
	if host == "" {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsUnspecified()
}

// isLoopback reports whether a host:port can only be reached from this machine.
func isLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return false
	}
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.Unmap().IsLoopback()
}

func validIP(s string) bool {
	_, err := netip.ParseAddr(s)
	return err == nil
}

// ValidHost accepts an IP address or a host name (RFC 1123), in upper or lower case.
func ValidHost(s string) bool {
	if validIP(s) {
		return true
	}
	if s == "" || len(s) > 253 {
		return false
	}
	for label := range strings.SplitSeq(strings.ToLower(strings.TrimSuffix(s, ".")), ".") {
		if !peer.ValidName(label) {
			return false
		}
	}
	return true
}

// validContact accepts host, host:port and [v6]:port.
func validContact(s string) bool {
	if ValidHost(s) {
		return true
	}
	if strings.HasSuffix(s, "]") && strings.Contains(s, ":") { // an IPv6 address in brackets, without a port
		s += ":" + DefaultClusterPort
	}
	host, port, err := net.SplitHostPort(s)
	if err != nil || !ValidHost(host) {
		return false
	}
	n, err := strconv.ParseUint(port, 10, 16)
	return err == nil && n > 0
}

// truncate keeps a long value from filling the screen.
func truncate(s string) string { return excerpt.Of(s, 80) }
