package main

import (
	"fmt"
)

func (c *call) turnedAway() error {
	l, err := invoke(c, c.api.TurnedAway)
	if err != nil {
		return err
	}
	return c.printResult(l, func(o *printer) {
		var rows [][]string
		for _, t := range l.Items {
			rows = append(rows, []string{t.User, t.Document, nodeName(t.Node), fmt.Sprint(t.Count), c.relativeTime(t.Last), t.Reason})
		}
		o.table([]string{"USER", "DOCUMENT", "DOOR", "TIMES", "LAST", "REASON"}, rows)
		o.missing(l.Missing)
	})
}

func (c *call) seatDays() error {
	l, err := invoke(c, c.api.SeatDays)
	if err != nil {
		return err
	}
	return c.printResult(l, func(o *printer) {
		var rows [][]string
		for _, d := range l.Items {
			rows = append(rows, []string{d.Day, d.Kind, fmt.Sprint(d.Taken)})
		}
		o.table([]string{"DAY", "SEAT", "TAKEN"}, rows)
	})
}
