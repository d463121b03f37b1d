package console

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// cron describes a common cron expression in words. It returns other expressions unchanged.
func (v *request) cron(expression string) string {
	f := strings.Fields(expression)
	if len(f) != 5 || f[3] != "*" {
		return expression
	}
	minute, err := strconv.Atoi(f[0])
	if err != nil || minute < 0 || minute > 59 {
		return expression
	}
	if f[1] == "*" && f[2] == "*" && f[4] == "*" {
		return v.T("every hour at :%02d", minute)
	}
	hour, err := strconv.Atoi(f[1])
	if err != nil || hour < 0 || hour > 23 {
		return expression
	}
	at := v.T("at %02d:%02d", hour, minute)
	switch {
	case f[2] == "*" && f[4] == "*":
		return v.T("daily %s", at)
	case f[2] == "*" && (f[4] == "1-5" || strings.EqualFold(f[4], "mon-fri")):
		return v.T("weekdays %s", at)
	case f[2] == "*" && len(f[4]) == 1 && f[4] >= "0" && f[4] <= "7":
		return v.T("%ss %s", v.Weekday(time.Weekday((f[4][0]-'0')%7)), at)
	case f[2] == "L" && f[4] == "*":
		return v.T("last day of the month %s", at)
	}
	return expression
}

// zoneOf returns a suffix that names the time zone of a task's schedule, or "" if the page shows its times in the same zone.
func (v *request) zoneOf(t api.TaskSpec) string {
	if zone := cmp.Or(t.Zone, "UTC"); zone != v.Zone() {
		return " (" + zone + ")"
	}
	return ""
}
