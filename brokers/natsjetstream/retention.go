package natsjetstream

import (
	"context"
	"strconv"
	"time"

	"github.com/countersign/countersign/internal/broker"
	"github.com/nats-io/nats.go/jetstream"
)

// A retention says which messages a stream deletes by itself.
type retention struct {
	maxAge time.Duration // 0 if the stream has no MaxAge, or if that is unknown
	readAt time.Time
}

// rereadRetention is how long a change of the stream's MaxAge can go unnoticed.
const rereadRetention = time.Minute

// readRetention asks the server if that is due. After a failure the former value stays: a client may be allowed to fetch, but not to ask.
func (s *source) readRetention(ctx context.Context) {
	info := s.consumer.CachedInfo()
	known := *s.retention.Load()
	if s.o.JetStream == nil || info == nil || time.Since(known.readAt) < rereadRetention {
		return
	}
	asking, cancel := context.WithTimeout(ctx, fetchWait)
	defer cancel()
	if stream, err := s.o.JetStream.Stream(asking, info.Stream); err == nil {
		known.maxAge = stream.CachedInfo().Config.MaxAge
	}
	known.readAt = time.Now()
	s.retention.Store(&known)
}

// expiry returns when the server deletes a message for its age, or the zero time.
func (s *source) expiry(msg jetstream.Msg, published time.Time) time.Time {
	age := s.retention.Load().maxAge
	text := msg.Headers().Get(jetstream.MsgTTLHeader)
	if text == "never" {
		return time.Time{}
	}
	if own := parseTTL(text); own > 0 && (age == 0 || own < age) {
		age = own
	}
	return broker.Expiry(published, age)
}

// parseTTL takes seconds or a duration, as the server does. It returns 0 for anything else.
func parseTTL(text string) time.Duration {
	if text == "" {
		return 0
	}
	if seconds, err := strconv.ParseInt(text, 10, 32); err == nil {
		return time.Duration(seconds) * time.Second
	}
	ttl, _ := time.ParseDuration(text)
	return ttl
}
