package door

// A document can have a host of its own. The door puts the document's name in front of the paths at that host, before it reads anything
// else from them. Grants, sessions and engines thus see the same request as at the shared host, and cannot disagree about its document.

// ownHostPath returns the path of the document that has a host to itself, such as /sales, or "".
func (a *ApplicationSettings) ownHostPath(host []byte) string {
	if len(a.DocumentHosts) == 0 {
		return ""
	}
	var buf [maxHost]byte
	return a.DocumentHosts[string(lowerHost(&buf, host))]
}

// addHostPath turns the path of a request to a document's own host into the one that engines see.
func (r *request) addHostPath() {
	begin := len(r.scratch)
	r.scratch = append(append(r.scratch, r.hostPath...), r.Path...)
	r.publicPath, r.Path = r.Path, r.scratchSince(begin)
	r.plainPath = isPlain(r.Path)
}

// wholePath returns the path that the client has requested.
func (r *request) wholePath() []byte {
	switch {
	case r.publicPath != nil:
		return r.publicPath
	case r.prefix != nil:
		begin := len(r.scratch)
		r.scratch = append(append(r.scratch, r.prefix...), r.Path...)
		return r.scratchSince(begin)
	}
	return r.Path
}
