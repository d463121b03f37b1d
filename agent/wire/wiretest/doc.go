// Package wiretest is a corpus of malformed and borderline HTTP requests. Each case states how a door must handle it and which
// section of the standard requires that. The package also provides an engine that records what it receives, a client that sends raw
// bytes, and a checker. Only tests import it.
//
//	testdata/*.txt --> Load --> Case --> Case.Try ==raw bytes==> door ==> Engine (records)
//	                             |          | Answers                         | Seen
//	                             +----------+------------> Judge <------------+
//
// It shares no code with the door's parser (http1) or with net/http, so it cannot share their bugs.
//
// # File format
//
// The cases and their expectations are derived from the standard and from the documented rules of http1 and the door, not from the
// code's behavior. Each file is a category. A case looks like this:
//
//	case lengths that differ
//	send POST /a HTTP/1.1\r\nHost: app\r\n
//	send Content-Length: 3\r\nContent-Length: 4\r\n\r\nabcd
//	deny 400
//	rule RFC 9112 6.3: recipients could disagree on where the next request starts
//
// The "send" lines are concatenated. They contain visible ASCII and these escapes: \r, \n, \t, \0, \\, \s (a space), \xHH, \(3:ab\)
// for "ababab", and \c for the session's Cookie header line, which is empty in runs without a session. If a case has no \c, the
// cookie goes after the first complete line.
//
// The expectations follow, in order:
//
//	pass METHOD TARGET ["BODY"]    the engine receives exactly this, and the client gets its 200
//	with NAME: VALUE               that request has the header once, with this value
//	without NAME                   that request lacks the header
//	switch METHOD TARGET           like pass, but the response is a 101
//	own STATUS                     the door responds itself, and no engine receives anything
//	deny STATUS                    the door responds itself and closes the connection
//	begin METHOD TARGET ["BODY"]   an engine may receive the headers and part of the body, but never its end
//	then stays | closes | waits    the final state of the connection
//
// By default the connection stays open, except after deny or begin. For "stays" and "closes", a valid request follows in the same
// write, and it must reach the engine only for "stays". For "waits", the client half-closes instead, and nothing further may
// happen.
//
// "only new" or "only bound" restricts a case to connections without or with a session, for when the Cookie header would change
// what it tests. The last line is "rule": comma-separated sources, a colon, and the rationale. A source is a section ("RFC 9112
// 6.3"), or "http1" or "door" for usher's documented behavior. Next to a section, these two mean that the standard leaves a choice
// or is less strict. On their own they mark usher's own policy, such as removing its cookies before a request reaches an engine.
package wiretest
