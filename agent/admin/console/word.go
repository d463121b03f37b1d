package console

// word is a word of the API in the reader's language: how a run, an engine or a copy of the audit is, what kind of seat there is, or
// what kind of actor.
func (v *visit) word(word string) string {
	switch word {
	case "succeeded":
		return v.T("succeeded")
	case "failed":
		return v.T("failed")
	case "lost":
		return v.T("lost")
	case "missed":
		return v.T("missed")
	case "skipped":
		return v.T("skipped")
	case "cancelled":
		return v.T("canceled")
	case "healthy":
		return v.T("healthy")
	case "unhealthy":
		return v.T("unhealthy")
	case "dead":
		return v.T("dead")
	case "same":
		return v.T("same")
	case "different":
		return v.T("different")
	case "missing":
		return v.T("missing")
	case "named":
		return v.T("named")
	case "document":
		return v.T("document")
	case "session":
		return v.T("session")
	case "usage":
		return v.T("usage")
	case "nodes":
		return v.T("nodes")
	case "token":
		return v.T("token")
	case "user":
		return v.T("user")
	case "node":
		return v.T("node")
	}
	return word
}
