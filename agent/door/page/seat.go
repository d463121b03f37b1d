package page

import (
	"time"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// seatSoon is the longest wait for a seat that is worth mentioning to a user.
const seatSoon = time.Hour

// SeatText tells a user why they get no license seat, and what to do. free is the time until one becomes free, or 0 if that is unknown.
// It returns "" for an unknown cause.
func SeatText(l locale.Locale, cause fsm.SeatCause, free time.Duration) string {
	switch cause {
	case fsm.SeatsTaken:
		advice := l.T("A seat can stay reserved after its user has left. Please try again later, or ask your administrator.")
		if free > 0 && free <= seatSoon {
			advice = l.Count(int((free+time.Minute-1)/time.Minute), "Please try again in a minute.", "Please try again in %s minutes.")
		}
		return l.T("All license seats available to you are in use.") + " " + advice

	case fsm.SeatsForMembers:
		return l.T("The remaining license seats are reserved for certain groups. If you have just joined one, sign out and in again.")
	case fsm.SeatsNeedSignIn:
		return l.T("License seats are available only to users who have signed in. Please sign in first.")
	case fsm.SeatFull:
		return l.T("You have too many open sessions. Please end some of them first.")
	case fsm.SeatElsewhere:
		return l.T("Your seat is in use on another machine. End your sessions there first.")
	case fsm.SeatsUnlicensed:
		return l.T("This site has no valid license at the moment. Please tell your administrator.")
	case fsm.SeatsUnknown:
		return l.T("Your license seat cannot be checked right now. Please try again in a moment.")
	}
	return ""
}
