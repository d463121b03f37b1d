package door

import (
	"bytes"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// maxStartWait limits how long a starting door waits for the cluster's state. It must serve even if no quorum appears.
const maxStartWait = 2 * time.Second

// awaitState delays a request whose credential may have been revoked while the node was down. The first one limits the wait of all.
func (d *Door) awaitState() {
	defer time.AfterFunc(maxStartWait, d.life.endStart).Stop()
	<-d.life.starting.Done()
}

// hasCredential reports whether a request may have a sign-in cookie or a program's token. It comes before the request is read, which
// needs the settings that are awaited.
func hasCredential(q *http1.Request) bool {
	var r request // only for its scratch space
	for i := range q.Len() {
		isNamed := http1.EqualFold(q.Name(i), tokenFieldName) || bytes.Contains(q.Value(i), []byte(cookie.Pass))
		if isNamed || bytes.Contains(q.Value(i), []byte(userTokenPrefix)) {
			return true
		}

		// Basic authentication encodes the token. A signed token has no prefix of ours, but the settings that admit it may have changed.
		token := r.tokenIn(q.Value(i))
		isSigned := bytes.Count(token, []byte(".")) == 2
		if isSigned || bytes.HasPrefix(token, []byte(userTokenPrefix)) {
			return true
		}
	}
	return false
}
