package mongo

import (
	"sync"

	"go.mongodb.org/mongo-driver/v2/bson"
)

// A killQueue lets a store send one killSessions at a time, for all sessions that wait. A router answers that command
// only when every node has. So while a secondary hangs, a command for each session would fill the connection pool.
//
// The first caller that finds no open batch opens one, waits for the command under way, closes its batch and sends it.
// Later callers join the open batch, and get its result. So a session waits for at most one earlier command, and its
// result is always that of a command which was sent after the call began. The zero value is ready for use.
type killQueue struct {
	mu       sync.Mutex
	open     *killBatch // still takes sessions; nil if none is waiting
	previous *killBatch // the latest one that was closed; nil before the first
}

// A killBatch has the sessions of one killSessions.
type killBatch struct {
	ids  []bson.Raw
	done chan struct{} // is closed when err is set
	err  error
}

// kill returns the result of one command that includes the session. It calls send only if it has opened the batch.
// Once closed says that the store is closing, a batch waits for no earlier command, because Close waits for both.
func (q *killQueue) kill(id bson.Raw, closed <-chan struct{}, send func(ids []bson.Raw) error) error {
	q.mu.Lock()
	if batch := q.open; batch != nil {
		batch.ids = append(batch.ids, id)
		q.mu.Unlock()
		<-batch.done
		return batch.err
	}
	batch := &killBatch{ids: []bson.Raw{id}, done: make(chan struct{})}
	q.open = batch
	previous := q.previous
	q.mu.Unlock()

	if previous != nil {
		select {
		case <-previous.done:
		case <-closed:
		}
	}
	q.mu.Lock()
	q.open = nil
	q.previous = batch
	q.mu.Unlock()
	batch.err = send(batch.ids)
	close(batch.done)
	return batch.err
}
