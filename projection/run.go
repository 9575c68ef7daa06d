package projection

import (
	"context"
	"sync/atomic"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/port"
)

// A fencedLog is the store as the projection's observer sees it. It notes the fence of each claim, under which the handlers save
// their checkpoints. So a runner that has lost its lease, or whose projection was dropped, applies no record a second time.
type fencedLog struct {
	eventlog.ObserverLog
	port.Carrier
	fence *atomic.Uint64
}

// ClaimObserver implements [eventlog.Observers].
func (l fencedLog) ClaimObserver(ctx context.Context, req eventlog.ClaimObserver) (eventlog.ObserverState, error) {
	state, err := l.ObserverLog.ClaimObserver(ctx, req)
	if err == nil {
		l.fence.Store(state.Fence)
	}
	return state, err
}

// fencedStore saves checkpoints only while its fence is the projection's current one.
type fencedStore struct {
	Store
	fence uint64
}

// SaveCheckpoint implements [Store].
func (s fencedStore) SaveCheckpoint(ctx context.Context, req SaveCheckpoint) error {
	req.Fence = s.fence
	return s.Store.SaveCheckpoint(ctx, req)
}
