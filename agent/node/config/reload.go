package config

import (
	"slices"
	"strings"
)

// Reloaded returns the configuration that an agent running with c has after it reloads wanted. applied lists the keys that change,
// and pending those that differ but keep their values until a restart.
func (c Config) Reloaded(wanted Config) (next Config, applied, pending []string) {
	next, applied, pending = c, []string{}, []string{}
	for _, f := range Fields() {
		switch texts := f.texts(wanted); {
		case slices.Equal(texts, f.texts(c)):
		case reloadable(f.Key, c, wanted):
			_ = f.set(&next, texts) // This cannot fail, because f.set accepts whatever f.texts returns.
			applied = append(applied, f.Key)
		default:
			pending = append(pending, f.Key)
		}
	}
	return next, applied, pending
}

// reloadable reports whether a key can change while the agent runs. A listener can get other certificate files, but it cannot
// start or stop using files.
func reloadable(key string, running, wanted Config) bool {
	switch key {
	case "engines", "programs":
		return true
	case "door.tls_cert", "door.tls_key":
		return len(running.Door.TLSCerts) > 0 && len(wanted.Door.TLSCerts) > 0
	case "api.tls_cert", "api.tls_key":
		return running.API.TLSCert != "" && wanted.API.TLSCert != ""
	// Despite their prefix, these keys configure a listener and the log archive, which need a restart.
	case "engine.qlik_hook", "engine.logs":
		return false
	}
	return strings.HasPrefix(key, "engine.")
}
