package fsm

import "strings"

// Reword returns the text to display for a rejection message.
//
// Below levelCodeHash, rejection messages are hashed, so their text cannot change while StartLevel is lower. Their unclear phrases are
// replaced only for display, which needs no feature level. A newer rejection is written plainly where it arises. Commands must never
// call Reword or Error.Error, because that would make the state depend on the replacements.
func Reword(message string) string {
	// These begin with a user's name, which the console would capitalize.
	if strings.HasSuffix(message, " has the seat already") || strings.HasSuffix(message, " has no such seat") {
		message = "user " + message
	}
	return rewording.Replace(message)
}

// DisplayError returns the text to display for o.Error. It rewords only a reason that the state machine wrote, and leaves
// users' text and programs' output unchanged. Like Reword, it must never be called by a command.
func (o *Occurrence) DisplayError() string {
	if o.State != OccurrenceSkipped {
		return o.Error
	}
	if rest, ok := strings.CutPrefix(o.Error, "the run that "); ok {
		if by, ok := strings.CutSuffix(rest, " started has not begun"); ok {
			return "an earlier run, triggered by " + by + ", is still waiting to start"
		}
	}
	return o.Error
}

var rewording = strings.NewReplacer(plainPhrases...)

// plainPhrases holds pairs of a released phrase and its replacement. A phrase is replaced wherever it occurs, so it
// should be long enough not to occur in names or unrelated messages.
var plainPhrases = []string{
	// All resources
	", the limit", ", which is the limit",
	" exists already", " already exists",
	" is not there", " does not exist",
	" was changed meanwhile: it is at", " has changed since you read it: it is at",
	" was replaced meanwhile", " has just been replaced",
	" is named twice", " is listed twice",
	" is one line of ", " must be one line of ",
	" is UTF-8 of at most", " must be UTF-8 text of at most",
	" is not in force any more", " is no longer in effect",
	" bytes, a command has at most", " bytes is too large; the limit for a command is",
	"was carried out: read the state and decide anew", "was applied; check the current state before you retry",

	// Nodes and tokens
	"nobody asked for a new CA", "no CA replacement is in progress",
	"it is that time already", "the cluster's clock is already at that time",
	", or make a join token with --replace ", "; only if that node is lost permanently, create a join token with --replace ",
	" and join anew", " and join again",
	" is no member", " is not a member of the cluster",
	" is for the cluster itself, which goes by it: use other words", " is reserved for automatic state changes; use a different text",
	"one without a good name", "one with an invalid name",
	"after a drain a node can be on standby", "the state after a drain must be standby",
	" are: put one of them on standby", " are already active; put one of them on standby",
	" is no engine: use", " is not a valid engine; use",
	"token would have expired already", "token's expiry must be in the future",
	"replaces a node has exactly one use", "replaces a node must have exactly one use",
	" has ended: make a new one", " has expired or was revoked; create a new one",
	"another has its name, role and scope", "another inherits its name, role and scope, so leave them out",
	"a token is for at most", "a token can be limited to at most",
	" is no pattern of ", " is not a valid pattern of ",

	// Applications, grants and rules
	"is the application that has what no other one claims: use usher setting for it, or",
	"is the built-in application; configure it with usher setting, or choose",
	": name 1 to ", ": specify 1 to ",
	": name its engines by", ": specify its engines with",
	"a path begins and ends with '/', and has words of letters, digits and -._~ between",
	"a path must begin and end with '/', and its segments may contain only letters, digits and -._~",
	" is no host: write a name", " is not a valid host; use a name",
	"if it has other letters", "if it has non-ASCII letters",
	" is no name of a", " is not a valid name for a",
	" is the same for all applications", " cannot be set per application",
	": name either documents or paths", ": specify either a document pattern or a path pattern",
	"a path begins with a slash, such as /reports/*, and has no",
	"a path must begin with a slash, such as /reports/*, and must not contain",
	"write names as they read, and not as browsers encode them: a space in place of",
	"do not URL-encode names; for example, use a space instead of",
	": say to whom, by", ": specify who gets access, with",
	" names nobody: write user:NAME, group:NAME, signed-in or anyone",
	" is not a user or group; use user:NAME, group:NAME, signed-in (all who have signed in) or anyone (also without a sign-in)",
	" names nobody: write", " is not a user or group; use",
	"patterns and groups need fewer", "use patterns and groups to combine some",
	": name the documents in", ": specify a document pattern of",
	" bytes, and may have ", " bytes, but the limit is ",

	// Sign-in
	"its secret, and its keytab, have at most", "its secret and its keytab are each limited to",
	"only a directory has a keytab", "only an LDAP provider can have a keytab",
	"only one of kind saml has metadata", "only a SAML provider can have metadata",
	"a directory has 1 to", "an LDAP provider needs 1 to",
	"a directory has no issuer, client, scopes or claim of groups",
	"an LDAP provider cannot have an issuer, client ID, scopes or groups claim",
	"the cluster's own users need no address, client or claims", "a local provider cannot have an address, client ID or claims",
	"only one of kind ldap has addresses of a directory", "only an LDAP provider can have directory options",
	"its issuer is an address of", "the issuer must be a URL of",
	"name the client ID by which it knows this cluster", "specify this cluster's client ID",
	"name the claims of users and groups", "specify the user name claim and the groups claim",
	": say who may come in, by", ": specify who may sign in, with",
	": it has at most", ": it can have at most",
	"it has an address of metadata, or metadata", "specify either a metadata URL or metadata",
	"one by SAML has no scopes, and no addresses of a directory", "a SAML provider cannot have scopes or directory options",
	" signs users in: unset", " is in use; unset",
	"a sign-out names the sign-in that ends", "the sign-out does not specify which sign-in to end",
	"a logout names whom the provider has signed out", "the logout does not specify a user or session",
	"more belong in a directory", "use an LDAP directory for more users",
	"must come as a hash by Argon2id", "must be an Argon2id hash",
	" among the cluster's own", " among the local users",
	"the token of a user ends within a year from now", "a user token must expire in the future, and within a year",

	// Settings, secrets and warnings
	"is a secret: set it alone", "is a secret; set it separately",
	"takes no sealed value, or it is too long", "is not a secret, or the value is too long",
	": it has 1 to", ": the value must have 1 to",
	" is not silent", " is not silenced",
	" warnings are silent", " warnings are silenced",
	"a warning can be silent", "a warning can be silenced",
	"a test of alarms ends within", "a test alarm must end within",
	"name the warning in", "specify a warning ID of",

	// Libraries
	"at least 1 copy is needed, and no more than the", "the minimum number of copies must be between 1 and the",
	" is that of node ", " belongs to node ",
	"machines cannot share one, nor have a copy of one", "a library folder cannot be shared or cloned between machines",
	"there is nothing that nobody needs", "there is nothing to clean up",
	"does not carry the library", "has no replica of the library",
	"a part of a publication has an ID and changes", "each part of a publication needs an ID and at least one change",
	"the publication is another's", "the publication belongs to another node or library",
	"publications are on their way", "publications are in progress",
	"the publication took effect, or was given up", "the publication was already completed or abandoned",
	" are left: the publication was given up, or took effect", " are still staged: the publication was already completed or abandoned",
	" have the bytes, of ", " have the content, out of ",
	" that said so; it needs", " that reported it; the minimum is",
	" is there as ", " already exists as ",
	" is there in another spelling", " already exists with different capitalization",
	"Windows takes both for one file", "Windows treats both as the same file",
	"Windows takes both for one", "Windows treats both as the same folder",
	"files together, with deleted ones whose past versions are kept:", "files in total, including deleted files with past versions; run",
	"it begins with /, and is relative to the library", "it begins with /, but must be relative to the library",
	"Windows has a device of that name", "Windows reserves that name for a device",

	// Licenses and seats
	"no license has no terms", "a request to remove the license cannot contain terms",
	"a license does not count", "unknown kind of license term",
	" is no other cluster", " does not identify another cluster",
	"a user or document is known by", "a user or document name must have",
	" seats belong to nobody", " seats cannot be assigned to a user",
	"a user has 1 to", "a user name must have 1 to",
	"no seats come by the group", "no seats are assigned through the group",
	"so many seats are not free", "not enough seats are free",
	"The license of this cluster has ended.", "The license of this cluster has expired.",
	"The seats of the license that are free are for", "The remaining license seats are reserved for",
	"All seats of the license that you could have are taken", "All license seats available to you are in use",
	"One is free when somebody leaves", "A seat becomes free up to 15 minutes after another user leaves",

	// Tasks
	", which there is not", ", which does not exist",
	": make that first", "; create it first",
	": others wait for it", ": other tasks depend on it",
	" waits for itself: continuous makes it run again and again",
	" cannot depend on itself; use the continuous trigger to run it repeatedly",
	" have their records already", " are already recorded",
	", and waits for no other attempt", " and is not waiting for a retry",
	": name each once, with", ": each name must be unique and consist of",
	" is no text: it is not UTF-8, or has a zero byte", " must be UTF-8 text without zero bytes",
	"no external trigger that is in force", "no active external trigger",
	" runs on all places", " runs on all eligible nodes or engines",
	"each place would have its own", "each run would write a different version",
	"an engine belongs to reloads, and to them alone", "an engine is required for a reload, and not allowed for other tasks",
	" names no files: write", " is not a valid file pattern; use",
	"it reloads no document, and needs no engine", "only a reload task can have a document or an engine",
	"an address is for calls, and they need one", "a URL is required for an HTTP task, and not allowed for other tasks",
	"a program is named as in the configuration of the nodes that offer it",
	"a program's name consists of up to 63 of a-z, 0-9, '-' and '.', and begins and ends with a letter or digit; " +
		"use the name under programs: in the nodes' usher.yaml",
	"an interval is at least", "the interval must be at least",
	"it can be continuous only once", "it can have only one continuous trigger",
	"it needs a cron expression, and lasts", "it needs a cron expression and a duration of",
	"; and behind it, as needed:", "; optionally followed by",
	"it says nothing: ", "it is empty; ",
	" is no time such as", " is not a time such as",
	" is no duration such as", " is not a duration such as",
	"a run has succeeded, failed, or any", "the result must be succeeded, failed or any",
	"a run has succeeded or failed", "the result must be succeeded or failed",
}
