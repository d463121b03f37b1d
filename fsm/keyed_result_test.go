package fsm

import "testing"

// TestKeysOutlastTheMemory retries commands with an Idempotency-Key after the result memory has forgotten them.
func TestKeysOutlastTheMemory(t *testing.T) {
	r := newReplica(t).init()
	r.upgrade(6)
	keyed := func(c Command) Item {
		it := r.item(c)
		it.Known |= WithKey
		return it
	}
	done, refused := keyed(&RenameCluster{Name: "first"}), keyed(&RemoveTask{Name: "none"})
	first := r.apply(done, refused)
	r.must(&RenameCluster{Name: "second"})
	for n := 0; n <= MemorySize; n += MaxEntryItems {
		var items []Item
		for range MaxEntryItems {
			it := r.item(&RemoveTask{Name: "none"})
			it.Actor = Actor{}
			items = append(items, it)
		}
		r.apply(items...)
	}
	done.Known, refused.Known = r.f.View().Revision()|WithKey, r.f.View().Revision()|WithKey // as the API server sets it
	for i, again := range r.apply(done, refused) {
		if want := first[i]; !again.Repeated || again.Revision != want.Revision || again.Code != want.Code || again.Message != want.Message {
			t.Errorf("repeated: %+v, want %+v", again, want)
		}
	}
	if name := r.f.View().Cluster().Name; name != "second" {
		t.Errorf("it was carried out again: the cluster is called %s", name)
	}
}
