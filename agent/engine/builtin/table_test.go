package builtin

import (
	"encoding/json"
	"errors"
	"math/big"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestSumsStayExactBeyondInt64(t *testing.T) {
	const huge = 99_999_999_999_999_999
	for _, sign := range []int64{1, -1} {
		var sum total
		want := new(big.Int)
		for range 1000 {
			sum.add(sign * huge)
			want.Add(want, big.NewInt(sign*huge))
		}
		sum.add(0)
		if got := strings.Replace(sum.format(2), ".", "", 1); got != want.String() {
			t.Errorf("the sum is %s, want %s", got, want)
		}
	}
}

func sample(t *testing.T) *Table {
	t.Helper()
	tab, err := loadText("region,units,price,a,a:b\nnorth,1,0.10,,p\nsouth,2,0.20,,q\nnorth,,0.70,,q:r\neast,4,1.00,b:p,\n")
	testkit.OK(t, err)
	return tab
}

func TestQueryFiltersSumsAndPaginates(t *testing.T) {
	tests := map[string]struct {
		in   string
		rows int
		sums map[string]json.Number
		data [][]string
	}{
		"all":              {"sum=price&sum=units&limit=0", 4, map[string]json.Number{"price": "2.00", "units": "7"}, [][]string{}},
		"filter":           {"filter=region:north&sum=price&limit=0", 2, map[string]json.Number{"price": "0.80"}, [][]string{}},
		"or in a column":   {"filter=region:north&filter=region:east&limit=0", 3, map[string]json.Number{}, [][]string{}},
		"and over columns": {"filter=region:north&filter=units:1", 1, map[string]json.Number{}, [][]string{{"north", "1", "0.10", "", "p"}}},
		"by number":        {"filter=price:0.2&limit=1", 1, map[string]json.Number{}, [][]string{{"south", "2", "0.20", "", "q"}}},
		"number empty":     {"filter=units:", 1, map[string]json.Number{}, [][]string{{"north", "", "0.70", "", "q:r"}}},
		"text empty":       {"filter=a:b:", 1, map[string]json.Number{}, [][]string{{"east", "4", "1.00", "b:p", ""}}},
		"colons":           {"filter=a:b:q:r", 1, map[string]json.Number{}, [][]string{{"north", "", "0.70", "", "q:r"}}},
		"none":             {"filter=region:west&sum=units", 0, map[string]json.Number{"units": "0"}, [][]string{}},
		"not a number":     {"filter=units:x", 0, map[string]json.Number{}, [][]string{}},
		"page":             {"offset=1&limit=2", 4, map[string]json.Number{}, [][]string{{"south", "2", "0.20", "", "q"}, {"north", "", "0.70", "", "q:r"}}},
		"beyond":           {"offset=9", 4, map[string]json.Number{}, [][]string{}},
		"any":              {"filter=&limit=0", 4, map[string]json.Number{}, [][]string{}},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			tab := sample(t)
			v, err := url.ParseQuery(tc.in)
			testkit.OK(t, err)
			q, err := parseQuery(tab, v)
			testkit.OK(t, err)
			got, err := tab.Query(q)
			testkit.OK(t, err)
			if diff := cmp.Diff(Answer{tc.rows, tc.sums, tc.data}, got); diff != "" {
				t.Errorf("Query(%s) (-want +got):\n%s", tc.in, diff)
			}
		})
	}
}

func TestQueryRejectsUnknownColumnsAndBadLimits(t *testing.T) {
	tab := sample(t)
	for in, want := range map[string]error{
		"filter=color:red": ErrNoColumn, "filter=region": ErrNoColumn, "sum=color": ErrNoColumn, "sum=region": ErrNotNumeric,
		"limit=1001": errBadQuery, "limit=-1": errBadQuery, "offset=x": errBadQuery,
	} {
		v, _ := url.ParseQuery(in)
		q, err := parseQuery(tab, v)
		if err == nil {
			_, err = tab.Query(q)
		}
		if !errors.Is(err, want) {
			t.Errorf("query %s = %v, want %v", in, err, want)
		}
	}
}

func TestDistinctStringsGetStableCodes(t *testing.T) {
	b := newTextsBuilder()
	const n = 10_000
	for range 2 {
		for i := range n {
			if code, ok := b.code(strconv.Itoa(i % (n - 1))); !ok || int(code) != i%(n-1) {
				t.Fatalf("code of text %d = %d, %t; want %d", i, code, ok, i%(n-1))
			}
		}
	}
	if b.len() != n-1 || b.at(0) != "0" || b.at(n-2) != strconv.Itoa(n-2) {
		t.Errorf("the builder has %d texts from %q to %q, want %d from 0 to %d", b.len(), b.at(0), b.at(n-2), n-1, n-2)
	}
	if code, _ := b.code(""); b.at(code) != "" || code != n-1 {
		t.Errorf("the empty text has the code %d, which reads as %q; want %d and an empty text", code, b.at(code), n-1)
	}
}

// A column may have tens of millions of distinct strings.
func TestMemoryOverheadPerDistinctStringIsSmall(t *testing.T) {
	b := newTextsBuilder()
	const n = 1 << 18
	for i := range n {
		b.code(strconv.Itoa(i))
	}
	held := cap(b.ends)*4 + len(b.slots)*4 + b.b.Cap()
	if each := float64(held)/n - float64(len(b.all))/n; each > 24 {
		t.Errorf("each text has an overhead of %.0f bytes, want at most 24", each)
	}
}
