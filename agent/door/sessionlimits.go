package door

import "time"

// DocumentLimit overrides a session timeout for some documents.
type DocumentLimit struct {
	Fits  func(document string) bool // matches a document key; safe for concurrent use
	Limit time.Duration
}

// sessionLimits computes session timeouts by document. It caches its results for one sweep of the table.
type sessionLimits struct {
	set   *SessionSettings
	known map[string]sessionLimit

	settings func(engine string) *Settings // nil: all engines are of one application
	engines  map[string]*sessionLimits
}

// sessionLimit holds the idle timeout and the lifetime of a session. 0 means no limit.
type sessionLimit struct{ idle, life time.Duration }

func (s *SessionSettings) limits() *sessionLimits {
	return &sessionLimits{set: s, known: map[string]sessionLimit{}}
}

// limits are those of all applications.
func (s *Settings) limits() *sessionLimits {
	l := s.Session.limits()
	if s.applications != nil {
		l.settings, l.engines = s.OfEngine, map[string]*sessionLimits{}
	}
	return l
}

// at returns the limits of the engine's application.
func (l *sessionLimits) at(e *ownedEngine) *sessionLimits {
	if l.settings == nil {
		return l
	}
	name := e.Name()
	if l.engines[name] == nil {
		l.engines[name] = l.settings(name).Session.limits()
	}
	return l.engines[name]
}

// of returns the limits for a session with the given documents. It uses the longest of their limits, so that one document's limit
// does not end the work on another.
func (l *sessionLimits) of(documents []string) sessionLimit {
	usual := sessionLimit{l.set.IdleTimeout, l.set.MaxLife}
	if len(documents) == 0 || len(l.set.IdleByDocument)+len(l.set.LifeByDocument) == 0 {
		return usual
	}
	longest := l.forDocument(documents[0])
	for _, d := range documents[1:] {
		other := l.forDocument(d)
		longest = sessionLimit{longer(longest.idle, other.idle), longer(longest.life, other.life)}
	}
	return longest
}

func (l *sessionLimits) forDocument(document string) sessionLimit {
	if k, ok := l.known[document]; ok {
		return k
	}
	k := sessionLimit{pickLimit(l.set.IdleByDocument, document, l.set.IdleTimeout), pickLimit(l.set.LifeByDocument, document, l.set.MaxLife)}
	l.known[document] = k
	return k
}

// pickLimit returns the first limit that matches the document, or usual.
func pickLimit(all []DocumentLimit, document string, usual time.Duration) time.Duration {
	for _, d := range all {
		if d.Fits(document) {
			return d.Limit
		}
	}
	return usual
}

// longer returns the longer of two limits, where 0 means unlimited.
func longer(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return 0
	}
	return max(a, b)
}
