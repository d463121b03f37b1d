package process

import (
	"path"
	"slices"
	"strings"
)

// maxShortName is the length to which Linux cuts the name of a process.
const maxShortName = 15

func isUnit(name string) bool {
	return slices.Contains([]string{".service", ".scope", ".slice"}, path.Ext(name))
}

// normalize removes the differences between operating systems from the name of a program.
func normalize(name string) string { return strings.TrimSuffix(strings.ToLower(name), ".exe") }

// hasName reports whether one of the names of a process is want.
func hasName(names []string, want string) bool {
	want = normalize(want)
	return slices.ContainsFunc(names, func(name string) bool {
		name = normalize(name)
		return name == want || len(name) == maxShortName && strings.HasPrefix(want, name)
	})
}

// isInterpreter reports whether a program computes on one thread. It ignores a version, as in python3.12.
func isInterpreter(name string) bool {
	return slices.Contains([]string{
		"r", "rscript", "rterm", "python", "pythonw", "pypy", "node", "nodejs", "ruby",
		"shiny", "streamlit", "uvicorn", "gunicorn", "hypercorn", "panel", "bokeh", "voila", "jupyter-lab",
	}, strings.TrimRight(normalize(name), "0123456789."))
}

// isForwarder reports whether a program listens on behalf of another one, so that its CPU time says nothing about the engine.
func isForwarder(name string) bool {
	return slices.ContainsFunc([]string{
		"systemd", "systemd-socket-proxyd", "init", "launchd", "inetd", "xinetd", "system", "svchost", "wslrelay",
		"docker-proxy", "dockerd", "com.docker.backend", "vpnkit", "rootlesskit", "rootlessport", "conmon", "slirp4netns",
		"pasta", "pasta.avx2", "gvproxy", "kubectl", "ssh", "sshd", "sshd-session", "socat", "stunnel", "stunnel4",
		"nginx", "haproxy", "envoy", "caddy", "traefik",
	}, func(forwarder string) bool { return hasName([]string{name}, forwarder) })
}
