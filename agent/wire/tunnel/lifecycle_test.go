package tunnel

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func (v action) String() string {
	return [...]string{"wait", "ping", "warn", "close idle", "over"}[v]
}

func TestFate(t *testing.T) {
	t0 := time.Unix(1000, 0)
	at := func(s int) time.Time { return t0.Add(time.Duration(s) * time.Second) }
	fresh := activity{lastRead: t0, user: t0}
	for _, tc := range []struct {
		name string
		f    lifecycle
		v    activity
		now  int
		want string
	}{
		{"nothing to do", lifecycle{}, fresh, 9999, "wait ever <nil>"},
		{"ping later", lifecycle{ping: 30 * time.Second}, fresh, 10, "wait 30 <nil>"},
		{"ping", lifecycle{ping: 30 * time.Second}, fresh, 30, "ping 30 <nil>"},
		{"not again at once", lifecycle{ping: 30 * time.Second, pinged: at(30).UnixNano()}, fresh, 40, "wait 60 <nil>"},
		{"heard since", lifecycle{ping: 30 * time.Second, pinged: at(30).UnixNano()}, activity{lastRead: at(35), user: t0}, 40, "wait 65 <nil>"},
		{"unanswered", lifecycle{silence: time.Minute}, activity{lastRead: t0, user: t0, unanswered: at(30)}, 89, "wait 90 <nil>"},
		{"silent", lifecycle{silence: time.Minute}, activity{lastRead: t0, user: t0, unanswered: at(30)}, 90, "over 90 " + ErrSilent.Error()},
		{"idle later", lifecycle{idle: time.Minute, ping: 30 * time.Second, pinged: at(59).UnixNano()}, fresh, 59, "wait 60 <nil>"},
		{"idle", lifecycle{idle: time.Minute, ping: 30 * time.Second}, fresh, 60, "close idle 60 " + ErrIdle.Error()},
		{"pings are no use", lifecycle{idle: time.Minute}, activity{lastRead: at(59), user: t0}, 60, "close idle 60 " + ErrIdle.Error()},
		{"warned later", lifecycle{idle: time.Minute, warn: 10 * time.Second}, fresh, 49, "wait 50 <nil>"},
		{"warned", lifecycle{idle: time.Minute, warn: 10 * time.Second}, fresh, 50, "warn 50 <nil>"},
		{"warned once", lifecycle{idle: time.Minute, warn: 10 * time.Second, warned: t0.UnixNano()}, fresh, 51, "wait 60 <nil>"},
		{"warned, and used since", lifecycle{idle: time.Minute, warn: 10 * time.Second, warned: t0.UnixNano()}, activity{lastRead: at(55), user: at(55)}, 105, "warn 105 <nil>"},
		{"too late to warn", lifecycle{idle: time.Minute, warn: 10 * time.Second}, fresh, 60, "close idle 60 " + ErrIdle.Error()},
		{"one has closed", lifecycle{ping: time.Second, idle: time.Second}, activity{lastRead: t0, user: t0, serverClosed: true}, 2, "wait 32 <nil>"},
		{"the other takes too long", lifecycle{finishBy: at(32).UnixNano()}, activity{lastRead: t0, user: t0, serverClosed: true}, 32, "over 32 <nil>"},
		{"both closed by themselves", lifecycle{finishBy: at(32).UnixNano()}, activity{serverClosed: true, clientClosed: true}, 3, "wait 32 <nil>"},
		{"both answered us", lifecycle{closing: true, finishBy: at(9).UnixNano(), late: ErrGrace}, activity{serverClosed: true, clientClosed: true}, 3, "over 3 <nil>"},
		{"one answered us", lifecycle{closing: true, finishBy: at(9).UnixNano(), late: ErrGrace}, activity{clientClosed: true}, 3, "wait 9 <nil>"},
		{"grace is over", lifecycle{closing: true, finishBy: at(9).UnixNano(), late: ErrGrace}, activity{clientClosed: true}, 9, "over 9 " + ErrGrace.Error()},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v, next := tc.f.next(tc.v, at(tc.now))
			when := "ever"
			if !next.IsZero() {
				when = fmt.Sprint(int(next.Sub(t0).Seconds()))
			}
			if d := cmp.Diff(tc.want, fmt.Sprintf("%v %s %v", v, when, tc.f.err)); d != "" {
				t.Error(d)
			}
		})
	}
}

func TestFateEndsOnlyEarlier(t *testing.T) {
	now := time.Unix(1000, 0)
	f := lifecycle{}
	f.close(closing{1001, time.Minute}, nil, ErrGrace, now)
	f.close(closing{1001, time.Hour}, nil, nil, now)
	if f.finishBy != now.Add(time.Minute).UnixNano() {
		t.Errorf("a second shutdown moved the end to %v", time.Unix(0, f.finishBy))
	}
	f.laneEnded(now)
	if f.finishBy != now.Add(linger).UnixNano() {
		t.Errorf("an end of one side left it at %v", time.Unix(0, f.finishBy))
	}
}
