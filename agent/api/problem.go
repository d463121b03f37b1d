package api

// Problem is an API error: a problem document (RFC 9457) with a stable code and advice on what to do.
type Problem struct {
	Type   string `json:"type"` // urn:usher:problem:CODE
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail"`
	Code   Code   `json:"code"`
	Next   string `json:"next,omitempty"` // what to do about it
	// Actions are the steps that Next suggests. It is a pointer so that problems can be compared with ==.
	Actions *[]Action `json:"actions,omitempty"`

	// MaybeDone means that the request has taken effect, may have, or still may. If it is false, the codes no_quorum and busy, and
	// every status below 500, guarantee that nothing was changed.
	MaybeDone bool `json:"maybe_done,omitempty"`

	// Cause is Detail without the line number. It is set only for a mistake in a line of a cluster file.
	Cause string `json:"cause,omitempty"`

	// Widens is set with CodeWidensAccess. It is a pointer so that problems can be compared with ==.
	Widens *[]Widening `json:"widens,omitempty"`
	// Cautions lists everything that the caller has yet to accept, and the warnings, if the code is the kind of a caution; see CautionsOf.
	Cautions *[]Caution `json:"cautions,omitempty"`

	Revision   uint64 `json:"-"` // X-Usher-Index
	RetryAfter int    `json:"-"` // in seconds; 0 if the response has no Retry-After header
}

// With sets the problem's actions, and returns p.
func (p *Problem) With(actions ...Action) *Problem {
	p.Actions = &actions
	return p
}

// Error returns the detail, or the title if there is none. Callers that show the error to a user should also show Next.
func (p *Problem) Error() string {
	if p.Detail != "" {
		return p.Detail
	}
	return p.Title
}

// Code is the stable name of a problem. Commands that the state machine rejects keep its codes: see fsm.Code.
type Code string

// Codes in addition to those of package fsm, with their HTTP statuses.
const (
	CodeInvalid         Code = "invalid"         // 400 if the request is malformed, 422 if a value is rejected
	CodeUnauthenticated Code = "unauthenticated" // 401
	CodeDenied          Code = "denied"          // 403
	CodeCrossOrigin     Code = "cross_origin"    // 403, a page of another site sent the request
	CodeNotFound        Code = "not_found"       // 404
	CodeMethod          Code = "method_not_allowed"
	CodeConflict        Code = "conflict"     // 409
	CodeRemoved         Code = "removed"      // 410
	CodePrecondition    Code = "precondition" // 412
	CodeTooLarge        Code = "too_large"    // 413
	CodeMediaType       Code = "unsupported_media_type"
	CodeWrongHost       Code = "wrong_host"      // 421
	CodeTooMany         Code = "rate_limited"    // 429
	CodeInternal        Code = "internal"        // 500
	CodeUnreachable     Code = "unreachable"     // 502, another node did not respond
	CodeNoQuorum        Code = "no_quorum"       // 503
	CodeBusy            Code = "busy"            // 503, too many commands are queued; nothing was changed
	CodeNotLeader       Code = "not_leader"      // 503, between agents only
	CodeBehind          Code = "behind"          // 503, the change was applied, but has not reached this node yet
	CodeClosing         Code = "closing"         // 503, the agent is stopping
	CodeNotCarrier      Code = "not_carrier"     // 421, the node has no replica of the library
	CodeNoSpace         Code = "no_space"        // 507, the disk is full
	CodeUnknownOutcome  Code = "unknown_outcome" // 504
	CodeTimeout         Code = "timeout"         // 504
)

// ProblemType is the media type of problems.
const ProblemType = "application/problem+json"
