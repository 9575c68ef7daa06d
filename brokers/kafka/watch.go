package kafka

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// heartbeatsPerPing is the time between two pings, 9 s with the client's defaults.
	heartbeatsPerPing = 3
	pingTimeout       = 30 * time.Second
)

// watchPause is the time between two checks of what the client does not report by itself.
func (c *client) watchPause() time.Duration {
	return max(heartbeatsPerPing*option[time.Duration](c, kgo.HeartbeatInterval), time.Second)
}

// watchBrokers warns for as long as no broker answers, until ctx ends. The client retries in silence, so
// a wrong address or an outage would look like an empty topic.
func (s *session) watchBrokers(ctx context.Context) {
	for ctx.Err() == nil {
		pinging, cancel := context.WithTimeout(ctx, pingTimeout)
		err := s.client.Ping(pinging)
		cancel()
		if err != nil && ctx.Err() == nil {
			s.log.WarnContext(ctx, "kafka: no broker answers", "error", err)
		}
		_ = runner.Sleep(ctx, s.client.watchPause())
	}
}
