package builtin

import (
	"context"
	"errors"
	"net/http"
)

// button returns the handler for a button of the demo's page. If press fails, the page shows the error.
func (s *Server) button(press func(*http.Request) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		// A browser names the origin of every POST, and has a session once it has loaded the page.
		isOwnOrigin := r.Header.Get("Origin") != "" && sameOrigin(r)
		if !isOwnOrigin || s.sessions.find(r) == nil {
			http.Error(w, "only the demo's own page can press this button", http.StatusForbidden)
			return
		}

		key := r.PathValue("key")
		if _, err := s.loader.open(r.Context(), key); err != nil {
			s.writeError(w, key, err)
			return
		}

		if err := press(r); err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
			return
		}
		w.WriteHeader(http.StatusNoContent)
	}
}

// sendUsers starts a wave of simulated users, who open the document of r.
func (s *Server) sendUsers(r *http.Request) error {
	d := s.o.Demo(r.Context(), r.Header.Get("X-Usher-Session"))
	if d == nil || len(d.Up()) == 0 {
		return errors.New("this node cannot list the doors now")
	}

	w, err := s.crowd.begin(d)
	if err != nil {
		return err
	}

	path := documentPath(r.PathValue("key"))
	if !s.life.start(func(ctx context.Context) { s.crowd.run(ctx, w, d.Up(), path, s.o.Demo) }) {
		return errClosed
	}
	return nil
}
