package door

import (
	"bytes"
	"slices"
	"strings"
)

// A server may have an application below a path that users do not see. The owner adds that prefix as it writes the engine's request,
// so grants, documents, logs and other doors only ever see the user's path. The user's door refuses the paths that could leave the prefix,
// and removes it from responses.

// mayLeaveEnginePrefix reports whether an engine might resolve the path to one outside of Settings.EnginePrefix.
func (r *request) mayLeaveEnginePrefix() bool {
	return r.set.EnginePrefix != "" && !r.plainPath && mayLeaveFolder(r.Path)
}

// appendEngineLine appends the request line for a local engine.
func (r *request) appendEngineLine(dst []byte) []byte {
	dst = append(append(dst, r.Method...), ' ')
	if r.set.EnginePrefix != "" {
		dst = append(dst, r.set.EnginePrefix...)
	}
	return append(r.AppendTarget(dst), " HTTP/1.1\r\n"...)
}

// translatesPaths reports whether this door must turn the paths in a response into those that the user sees.
func (r *request) translatesPaths() bool {
	return r.prefix != nil || r.set.EnginePrefix != "" && r.conn.agent == ""
}

// usersPath returns the path at which the user finds a path from an engine's response, or false if that is the same. The path begins with
// a slash, and may have a query. mayKnowPrefix says that the engine may have put the stripped prefix in front itself.
func (r *request) usersPath(path []byte, mayKnowPrefix bool) ([]byte, bool) {
	own := path
	if mayKnowPrefix {
		own = path[len(r.prefix):]
	}

	rest, isBelow := r.cutEnginePrefix(own)
	if !isBelow {
		rest, isBelow = r.cutEnginePrefix(path) // Both prefixes may begin alike.
	}

	switch {
	case isBelow:
		return slices.Concat(r.prefix, rest), true
	case r.prefix == nil || mayKnowPrefix:
		return nil, false
	}
	return slices.Concat(r.prefix, path), true
}

// cutEnginePrefix returns a path without Settings.EnginePrefix, and reports whether it began with that.
func (r *request) cutEnginePrefix(path []byte) ([]byte, bool) {
	rest, ok := bytes.CutPrefix(path, []byte(r.set.EnginePrefix))
	switch {
	case !ok || r.set.EnginePrefix == "":
		return nil, false
	case len(rest) == 0 || strings.IndexByte(`?#'"`, rest[0]) >= 0:
		return slices.Concat([]byte("/"), rest), true
	case rest[0] != '/':
		return nil, false

	// Browsers would read the text after two leading slashes as a host, even with a tab between them.
	case !isFromRoot(rest) || bytes.HasPrefix(rest, []byte("/\t")):
		return slices.Concat([]byte("/."), rest), true
	}
	return rest, true
}

// coversEnginePrefix reports whether a cookie's path is a folder above Settings.EnginePrefix, and so includes all that the user can reach.
func (r *request) coversEnginePrefix(path []byte) bool {
	folder := bytes.TrimSuffix(path, []byte("/"))
	return len(folder) > 0 && strings.HasPrefix(r.set.EnginePrefix, string(folder)+"/")
}
