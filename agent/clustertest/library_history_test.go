package clustertest

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestLibraryIsListedAsItWasUntilItsDeletedFilesExpire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		c.withLibrary("documents")
		n, ctx := c.Node(1), t.Context()
		put := func(path, text string) {
			_, err := n.putFile(ctx, "documents", path, text)
			testkit.OK(t, err)
			time.Sleep(time.Second)
		}
		put("busy", "1")
		put("deleted", "22")
		put("replaced", "333")
		then := time.Now().Add(-time.Second / 2)
		_, err := n.API().ChangeFiles(ctx, "documents", []api.FileChange{{Path: "deleted", Delete: true}}, nil)
		testkit.OK(t, err)
		put("replaced", "4444")
		for i := range 4 {
			put("busy", fmt.Sprint(i+2))
			put("added", fmt.Sprint(i))
		}
		list := func() (text string) {
			all, err := n.API().Files(ctx, "documents", api.AsOf(then))
			for _, f := range all.Items {
				text += fmt.Sprintf("%s %d %t, ", f.Path, f.Size, f.Gone)
			}
			return fmt.Sprint(text, err)
		}
		if got, want := list(), "busy 0 true, deleted 2 false, replaced 3 false, <nil>"; got != want {
			t.Errorf("the files at that time are %s, want %s", got, want)
		}
		l, err := n.API().PutLibrary(ctx, "documents", api.LibrarySpec{KeepDeleted: new(api.Duration(time.Minute))})
		if err != nil || l.KeepDeleted != api.Duration(time.Minute) || l.Deleted != 1 {
			t.Fatalf("PutLibrary = %+v, %v; want one deleted file, kept for a minute", l, err)
		}
		time.Sleep(3 * time.Minute)
		if got := list(); !strings.HasPrefix(got, "library documents no longer has the files that were deleted") {
			t.Errorf("after the deleted file has expired, the files at that time are %s, want an error", got)
		}
	})
}

func TestListingForAnEarlierTimeSaysIfOnlyTheModificationTimeIsGone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		c.withLibrary("documents")
		var times []time.Time
		for range 5 {
			_, err := c.Node(1).putFile(t.Context(), "documents", "rows", "same")
			testkit.OK(t, err)
			time.Sleep(time.Second)
			times = append(times, time.Now().Add(-time.Second/2))
		}
		for i, at := range times {
			all, err := c.Node(1).API().Files(t.Context(), "documents", api.AsOf(at))
			testkit.OK(t, err)
			if f := all.Items[0]; f.Gone || f.TimeGone != (i == 1) {
				t.Errorf("after save %d, the file was %+v; want its content, and TimeGone only for the second", i+1, f)
			}
		}
	})
}
