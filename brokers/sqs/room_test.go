package sqs_test

import (
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/sqs"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/require"
)

func TestFailingKeysOfAStandardQueueFillTheConsumer(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		for _, key := range numbered(1200) {
			require.NoError(s, q.send(s.Context(), "", "body", texts{sqs.HeaderKey: key}))
		}
		pulltest.CheckRoom(s, q.source(dropRejected), ack.Options{}, 1088)
	})
}
