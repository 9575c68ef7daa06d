package mongo

import (
	"errors"
	"log/slog"
	"time"

	"go.mongodb.org/mongo-driver/v2/mongo"
)

// A server can refuse the commands of a [heartbeat] for good, and the store then seldom tries them. But one error
// proves nothing: an operator's killOp causes one too, and a pause after it would make a live store look dead.
const (
	maxRefusals  = 2 * silentBeats // in a row; the list has long been silent by then
	refusalPause = time.Minute     // after each further one
)

// refusals counts how often in a row the server has refused a command.
type refusals struct {
	count  int
	lastAt time.Time
}

func (r *refusals) isPaused() bool {
	return r.count >= maxRefusals && time.Since(r.lastAt) < refusalPause
}

// noteResult counts the result of a command. It logs the first refusal that has a known cause, or that persists.
func (h *heartbeat) noteResult(r *refusals, err error) {
	if errors.Is(err, mongo.ErrClientDisconnected) {
		h.cancel()
	}
	_, isOfServer := errors.AsType[mongo.ServerError](err)
	if !isOfServer || passing(err) || transient(err) || mongo.IsTimeout(err) || h.ctx.Err() != nil {
		r.count = 0
		return
	}
	r.count++
	r.lastAt = time.Now()
	if remedy, isKnown := remedyFor(err); isKnown || r.isPaused() {
		h.logRefusal.Do(func() {
			slog.Warn("mongo: the server refuses to list or end sessions, so the locks of a dead process remain "+
				"until its transactionLifetimeLimitSeconds: "+remedy, "error", err)
		})
	}
}

// remedyFor says what users can do about a refusal, and whether its cause is known.
func remedyFor(err error) (remedy string, isKnown bool) {
	switch {
	case hasCode(err, codeAPIStrictError):
		return "the strict Stable API lacks these commands, so turn strict off, or set Options.NoHeartbeat", true
	case hasCode(err, codeUnauthorized):
		return "give the user the role readWrite, or set Options.NoHeartbeat", true
	case hasCode(err, codeAtlasError, codeCommandNotFound, codeCommandNotSupported):
		return "if the server lacks the command, as Atlas's free and Flex clusters do, set Options.NoHeartbeat", true
	}
	return "remove the cause of the error, or set Options.NoHeartbeat", false
}
