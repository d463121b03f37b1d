package access

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// In this test, each node scans only a few records per query, so its response can end before the page is full.
func TestMergedAccessLogSkipsAndRepeatsNoRecord(t *testing.T) {
	at := func(second int) time.Time { return time.Unix(int64(second), 0) }
	nodes := map[peer.ID][]int{ // the times of each node's records, newest first
		"a": {90, 80, 70, 50, 10, 9, 8, 7, 6}, "b": {80, 79, 50, 20}, "c": nil, "d": {100, 50, 5},
	}
	for _, limit := range []int{1, 2, 3, 7, 100} {
		for _, reads := range []int{1, 2, 5, 100} {
			var got []string
			var from accessPoint
			for pages := 0; pages == 0 || !from.at.IsZero(); pages++ {
				if pages > 100 {
					t.Fatal("paging has not ended after 100 pages, want an end")
				}
				var found []api.FoundAccesses
				for id, all := range nodes {
					part, left := api.FoundAccesses{}, reads
					for _, second := range all {
						if !from.at.IsZero() && !at(second).Before(from.before(id)) {
							continue
						}
						part.Items = append(part.Items, api.Access{At: at(second), Node: api.Ref{ID: id}})
						if left--; left == 0 || len(part.Items) == limit {
							part.Reached = at(second)
							break
						}
					}
					found = append(found, part)
				}
				var page []api.Access
				if page, from = mergeAccesses(found, limit); len(page) > limit {
					t.Errorf("mergeAccesses returned %d records, want at most %d", len(page), limit)
				}
				if !from.at.IsZero() {
					cursor, err := parseAccessPoint(fmt.Sprint(from.at.UnixNano(), " ", from.node))
					if !err || !cursor.at.Equal(from.at) || cursor.node != from.node {
						t.Errorf("parseAccessPoint = %+v, want %+v", cursor, from)
					}
				}
				for _, a := range page {
					got = append(got, fmt.Sprint(a.At.Unix(), a.Node.ID))
				}
			}
			if want := "100d 90a 80b 80a 79b 70a 50d 50b 50a 20b 10a 9a 8a 7a 6a 5d"; strings.Join(got, " ") != want {
				t.Errorf("pages of %d with %d records scanned per query = %s, want %s", limit, reads, strings.Join(got, " "), want)
			}
		}
	}
}

func TestAccessLogSearchSkipsRecordsOlderThanAFullPage(t *testing.T) {
	newest, asked := newNewestTimes(3), time.Unix(1, 0)
	for _, step := range []struct {
		answer []int64
		since  int64
	}{{nil, 1}, {[]int64{50, 40}, 1}, {[]int64{60, 30}, 40}, {[]int64{40}, 40}, {[]int64{55}, 50}} {
		var rows []api.Access
		for _, second := range step.answer {
			rows = append(rows, api.Access{At: time.Unix(second, 0)})
		}
		if newest.add(rows); newest.since(asked).Unix() != step.since {
			t.Errorf("since after adding %v = %d, want %d", step.answer, newest.since(asked).Unix(), step.since)
		}
	}
}
