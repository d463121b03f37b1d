package console

// word translates an enumeration value from the API: the state of a run, an engine or an audit log copy, a seat type, or an actor
// type.
func (v *request) word(word string) string {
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
