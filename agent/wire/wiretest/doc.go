// Package wiretest is a collection of malformed and borderline requests, each with what a
// door must make of it and the section of the standard that says so, and what is needed to
// try them: an engine that records what reaches it, a client that sends bytes as they are,
// and a judge. It is for tests: no program imports it.
//
//	testdata/*.txt --> Load --> Case --> Case.Try ==raw bytes==> door ==> Engine (records)
//	                             |          | Answers                          | Seen
//	                             +----------+------------> Judge <------------+
//
// It shares no code with the parser of the door (http1) and none with net/http, so that it
// does not share their mistakes.
//
// # The files
//
// The cases are written by hand, and so are the expectations: from the standard and from
// the documented rules of http1 and of the door, not from what the code does. A file is a
// category. A case is
//
//	case lengths that differ
//	send POST /a HTTP/1.1\r\nHost: app\r\n
//	send Content-Length: 3\r\nContent-Length: 4\r\n\r\nabcd
//	deny 400
//	rule RFC 9112 6.3: whoever believes the other one finds another next request
//
// What is sent is the "send" lines without anything between them, in visible ASCII with
// these escapes: \r \n \t \0 \\ \s (a space), \xHH, \(3:ab\) for "ababab", and \c, which is
// a field line with the cookie of the session in runs that have one and else nothing.
// Without any \c it comes behind the first line, if that has an end.
//
// Behind it stands what must happen, in order:
//
//	pass METHOD TARGET ["BODY"]    the engine sees exactly this, and its answer, a 200, comes back
//	with NAME: VALUE               that request has the field, once, with this value
//	without NAME                   it has no field of that name
//	switch METHOD TARGET           as pass, and the answer is a 101
//	own STATUS                     the door answers by itself; no engine sees anything of it
//	deny STATUS                    the door answers by itself and is done with the connection
//	begin METHOD TARGET ["BODY"]   an engine may see the head and some of the body, never its end
//	then stays | closes | waits    what becomes of the connection
//
// The connection stays unless the last word was deny: then it closes. When it stays or closes
// a good request follows in the same write, which the engine must see or must not. When the
// door waits, the client ends its direction instead: nothing more may come of it.
//
// "only new" or "only bound" restricts a case to connections without or with a session,
// where the additional field line would change what it is about. "rule" is last:
// comma-separated sections ("RFC 9112 6.3"), or "http1" or "door" for where usher is
// documented to be stricter than the standard or to use a choice that it leaves; then a
// colon, and why. Beside a section "http1" or "door" says that the section leaves the choice, or
// asks for less. Alone they are policy: no standard knows of it. Those are the rules for
// usher's own cookies, which are taken out of a request before an engine sees it.
package wiretest
