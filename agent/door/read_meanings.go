package door

import (
	"bytes"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/balancer"
)

// The door routes a path as it is written, but a server may decode, shorten or complete it, and so serve what another application or
// another grant protects. The door cannot know what its servers do, so it considers everything that any of them does, in any order.
// A further meaning can only refuse a request. It never admits one, and never changes where it goes. See ADR 0183.

// indexFiles are the files that servers send for their folder's address.
var indexFiles = [...]string{"index.html", "index.htm"}

// The meanings of one path may take meaningsRoom bytes and three times its length. Each counts as meaningCost bytes more than it has.
const (
	meaningsRoom = 16 << 10
	meaningCost  = 256
)

// meaningsOf returns path and what else a server may take it for, apart from its letter case. plain means that it satisfies isPlain, as
// most do. isComplete is false if there are too many meanings to list. The result is valid until the next call.
func (r *request) meaningsOf(path []byte, plain bool) (all [][]byte, isComplete bool) {
	r.meanings = append(r.meanings[:0], path)
	isComplete = plain || r.addOnlyDecoding() || r.addRewritings()

	r.rewritings = len(r.meanings) - 1

	// These come last, because two index files are not each other's meanings.
	for _, meaning := range r.meanings {
		r.addIndexMeanings(meaning)
	}
	return r.meanings, isComplete
}

// addOnlyDecoding is a shortcut for names with spaces, accents or punctuation. It returns false if more than one decoding may apply.
func (r *request) addOnlyDecoding() bool {
	path := r.meanings[0]
	p := r.decodedExcept(path, "")
	has := func(text string) bool { return bytes.Contains(p, []byte(text)) }

	hasSpecial := bytes.ContainsAny(p, "%\\;?#$\x00") || len(withASCIILetters(p)) != len(p)
	hasOddSlash := has("//") || bytes.Count(p, []byte("/")) != bytes.Count(path, []byte("/"))
	hasOddEnd := has("./") || has(" /") || len(bytes.TrimRight(p, ". ")) != len(p)
	if hasSpecial || hasOddSlash || hasOddEnd {
		return false
	}

	if len(p) != len(path) {
		r.meanings = append(r.meanings, p)
	}
	return true
}

// addRewritings adds what any sequence of rewritings makes of r.meanings.
func (r *request) addRewritings() (isComplete bool) {
	room := meaningsRoom + 3*len(r.meanings[0])
	for i := 0; i < len(r.meanings); i++ {
		p := r.meanings[i]
		for _, next := range [...][]byte{
			r.decodedExcept(p, ""), r.decodedExcept(p, `/\`), withSlashes(p), withSingleSlashes(p), withoutAuthority(p), withoutTail(p),
			r.withNames(p, withoutParameters), r.withNames(p, asOnWindows), withoutDotSegments(p), withASCIILetters(p),
		} {
			if slices.ContainsFunc(r.meanings, func(known []byte) bool { return bytes.Equal(known, next) }) {
				continue
			}

			room -= len(next) + meaningCost
			if room < 0 {
				return false
			}
			r.meanings = append(r.meanings, next)
		}
	}
	return true
}

// addIndexMeanings adds the index files of a folder's address, or the folder's address of an index file.
func (r *request) addIndexMeanings(p []byte) {
	trimmed, isFolder := bytes.CutSuffix(p, []byte("/"))
	name := trimmed[bytes.LastIndexByte(trimmed, '/')+1:]

	for _, index := range indexFiles {
		if sameWord(name, index) {
			r.meanings = append(r.meanings, trimmed[:len(trimmed)-len(name)])
		}
		if isFolder {
			begin := len(r.scratch)
			r.scratch = append(append(r.scratch, p...), index...)
			r.meanings = append(r.meanings, r.scratchSince(begin))
		}
	}
}

// Each of the following rewritings takes and returns a path that begins with a slash. None changes its argument.

// decodedExcept decodes the valid escapes, except for those of some characters. Many servers resolve %2e%2e before they decode %2F.
func (r *request) decodedExcept(p []byte, kept string) []byte {
	if bytes.IndexByte(p, '%') < 0 {
		return p
	}

	begin := len(r.scratch)
	for i := 0; i < len(p); i++ {
		c := p[i]
		isEscape := c == '%' && wellEscaped(p[i:min(i+3, len(p))])
		if isEscape && strings.IndexByte(kept, unhexPair(p[i+1:])) < 0 {
			c = unhexPair(p[i+1:])
			i += 2
		}
		r.scratch = append(r.scratch, c)
	}
	return r.scratchSince(begin)
}

// withSlashes takes backslashes for slashes, as Windows and the URL Standard do.
func withSlashes(p []byte) []byte {
	if bytes.IndexByte(p, '\\') < 0 {
		return p
	}
	return bytes.ReplaceAll(p, []byte(`\`), []byte("/"))
}

// withSingleSlashes merges adjacent slashes.
func withSingleSlashes(p []byte) []byte {
	if !bytes.Contains(p, []byte("//")) {
		return p
	}
	return slices.CompactFunc(bytes.Clone(p), func(a, b byte) bool { return a == '/' && b == '/' })
}

// withoutAuthority turns //host/path into /path, as a server does that resolves the path against its own URL.
func withoutAuthority(p []byte) []byte {
	if !bytes.HasPrefix(p, []byte("//")) {
		return p
	}
	_, rest, _ := bytes.Cut(bytes.TrimLeft(p, "/"), []byte("/"))
	return slices.Concat([]byte("/"), rest)
}

// withoutTail ends the path where a C program does, or a second server that gets it decoded.
func withoutTail(p []byte) []byte {
	if end := bytes.IndexAny(p, "?#\x00"); end >= 0 {
		return p[:end]
	}
	return p
}

// withNames applies rename to each segment.
func (r *request) withNames(p []byte, rename func(name []byte) []byte) []byte {
	begin := len(r.scratch)
	for name := range bytes.SplitSeq(p[1:], []byte("/")) {
		r.scratch = append(append(r.scratch, '/'), rename(name)...)
	}
	return r.scratchSince(begin)
}

// withoutParameters removes what follows a semicolon, as Java's servers do.
func withoutParameters(name []byte) []byte {
	name, _, _ = bytes.Cut(name, []byte(";"))
	return name
}

// asOnWindows removes the name of a stream, as in a.txt::$DATA, and trailing dots and spaces.
func asOnWindows(name []byte) []byte {
	if bytes.Contains(name, []byte(":$")) {
		name, _, _ = bytes.Cut(name, []byte(":"))
	}

	name = bytes.TrimRight(name, " ")
	if string(name) == "." || string(name) == ".." {
		return name
	}
	return bytes.TrimRight(name, ". ")
}

// withoutDotSegments resolves . and .. (RFC 3986 5.2.4). Unlike path.Clean, it keeps empty segments, which a .. may then remove.
func withoutDotSegments(p []byte) []byte {
	hasDots := bytes.Contains(p, []byte("./")) || bytes.HasSuffix(p, []byte("."))
	if !hasDots {
		return p
	}

	out := make([]byte, 0, len(p))
	for rest, more := p[1:], true; more; {
		var name []byte
		name, rest, more = cutSegment(rest)
		if string(name) == ".." {
			out = out[:max(bytes.LastIndexByte(out, '/'), 0)]
		}

		if string(name) != "." && string(name) != ".." {
			out = append(append(out, '/'), name...)
		} else if !more {
			out = append(out, '/')
		}
	}
	return out
}

// withASCIILetters replaces the four letters whose other case is in ASCII.
func withASCIILetters(p []byte) []byte {
	for _, pair := range [...][2]string{{"\u0130", "i"}, {"\u0131", "i"}, {"\u017f", "s"}, {"\u212a", "k"}} {
		if bytes.Contains(p, []byte(pair[0])) {
			p = bytes.ReplaceAll(p, []byte(pair[0]), []byte(pair[1]))
		}
	}
	return p
}

// mayReachNeighbor reports whether a server might take the whole path for one of another, protected application at the host.
func (r *request) mayReachNeighbor(path []byte, rules balancer.Rules) bool {
	if !r.sharesItsHost {
		return false
	}

	meanings, isComplete := r.meaningsOf(path, r.plainPath)
	if !isComplete {
		return r.hasProtectedNeighbor(rules)
	}

	// A visitor may have chosen the forwarded host, to avoid the neighbors at the other.
	return r.reachesNeighborAt(r.client.host, meanings, rules) || r.hasTwoHosts && r.reachesNeighborAt(r.Host, meanings, rules)
}

func (r *request) reachesNeighborAt(host []byte, meanings [][]byte, rules balancer.Rules) bool {
	all := r.set.applications
	for i, meaning := range meanings {
		// The first is the path as it is written, which has chosen this application.
		if i > 0 && r.isProtectedNeighbor(all.ownerOf(host, meaning), rules) {
			return true
		}

		// If two prefixes differ only in case, each must keep its own requests.
		p := all.pathInAnyCase(host, meaning)
		if p != nil && r.isProtectedNeighbor(p.set, rules) && !strings.EqualFold(p.path[:len(p.path)-1], r.mount) {
			return true
		}
	}
	return false
}

// hasProtectedNeighbor reports whether another application at the host is protected. rules may be nil.
func (r *request) hasProtectedNeighbor(rules balancer.Rules) bool {
	if !r.sharesItsHost {
		return false
	}

	return r.hasProtectedNeighborAt(r.usersHost(), rules) || r.hasTwoHosts && r.hasProtectedNeighborAt(r.Host, rules)
}

func (r *request) hasProtectedNeighborAt(host []byte, rules balancer.Rules) bool {
	all := r.set.applications
	isProtected := func(p pathOfHost) bool { return p.matchesHost(host) && r.isProtectedNeighbor(p.set, rules) }
	return r.isProtectedNeighbor(all.at(host), rules) || slices.ContainsFunc(all.paths, isProtected)
}

// isProtectedNeighbor reports whether s is another application than the request's, and refuses some users or requests. rules may be nil.
func (r *request) isProtectedNeighbor(s *Settings, rules balancer.Rules) bool {
	if s == r.set {
		return false
	}

	limitsUsers := s.private() || len(s.AllowNetworks) > 0 || !r.reaches(s)
	limitsRequests := s.Application.closed != nil || s.Guard != nil && s.Guard.method != nil
	hasRules := rules != nil && rules.GuardAccess(s.Application.Name)
	return limitsUsers || limitsRequests || hasRules
}
