package ack_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/stretchr/testify/assert"
)

func TestHandlerThatIgnoresItsContextFailsItsAttempt(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.options.Concurrency = 1
		source := make(handFedSource, 2)
		source <- datedOrder("hangs")
		source <- datedOrder("next")
		wake := make(chan struct{})
		defer close(wake)
		isFirst := make(chan bool, 1)
		isFirst <- true
		s.start(source, func(context.Context) error {
			select {
			case <-isFirst:
				<-wake
			default:
			}
			return nil
		})
		time.Sleep(ack.DefaultMaxExtension + time.Minute)
		assert.Len(s, s.takeRuns(), 2)
		assert.Contains(s, s.item("hangs").Error, "did not return")
	})
}
