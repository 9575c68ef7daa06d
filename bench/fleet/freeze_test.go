package fleet

import (
	"bytes"
	"crypto/rand"
	"sync/atomic"
)

// A freeze stalls all connections of the first pod that receives its marker from the database, and leaves them open. That is how
// the database sees a paused VM or a network partition.
type freeze struct {
	marker     string
	victim     atomic.Pointer[link]
	writesLeft atomic.Int64
	thawed     chan struct{}
}

// newFreeze returns a freeze whose victim can make some more round trips after it has received the marker.
func newFreeze(roundTrips int) *freeze {
	f := &freeze{marker: rand.Text(), thawed: make(chan struct{})}
	f.writesLeft.Store(int64(roundTrips))
	return f
}

func (f *freeze) noteRead(l *link, data []byte) {
	if bytes.Contains(data, []byte(f.marker)) {
		f.victim.CompareAndSwap(nil, l)
	}
}

func (f *freeze) noteWrite(l *link) {
	if f.victim.Load() == l {
		f.writesLeft.Add(-1)
	}
}

func (f *freeze) hasBegun() bool { return f.writesLeft.Load() < 0 }

func (f *freeze) awaitThaw(l *link) {
	if f.victim.Load() == l && f.hasBegun() {
		<-f.thawed
	}
}

func (f *freeze) thaw() { close(f.thawed) }
