package access

import (
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// warnOfSeats lists the license seats that stay assigned to a removed user.
func warnOfSeats(c *command.Call, user string) {
	seats, err := command.ListAll(c, command.WithFilter(c.API.Seats, api.SeatFilter{User: user}))
	if err != nil {
		c.Warn("cannot tell which license seats %s still holds (%v); check usher license seats", user, err)
	}

	for _, s := range seats.Items {
		release := "usher license release " + output.ShellQuote(s.User)
		switch {
		case s.State == api.SeatReleased, s.State == api.SeatReturning: // It is on its way back already.
		case s.Kind == "named":
			c.Warn("%s keeps a named seat; run %s to start its quarantine, after which another user can have it", user, release)
		case s.Kind == "document":
			c.Warn("%s keeps a seat for %s; run %s --document %s to start its quarantine", user, s.Document, release, output.ShellQuote(s.Document))
		}
	}
}
