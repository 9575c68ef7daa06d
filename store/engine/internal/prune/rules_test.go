package prune

import (
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/stretchr/testify/assert"
)

func TestOnlyOldAndFinishedRecordsExpire(t *testing.T) {
	cut := time.UnixMicro(1_000)
	later := cut.Add(time.Microsecond)
	expired := expiry{cut}
	for name, c := range map[string]struct {
		published, recorded time.Time
		want                bool
	}{
		"at the cut":      {cut, cut, true},
		"published later": {later, cut, false},
		"recorded later":  {cut, later, false},
		"never published": {time.Time{}, cut, false},
	} {
		answer := schema.AnswerRow{Record: once.Record{Key: once.Key{ID: "a", PublishedAt: c.published}}, AnsweredAt: c.recorded}
		assert.Equal(t, c.want, expired.coversAnswer(answer), name)
		record := schema.InboxRow{InboxRecord: durable.InboxRecord{PublishedAt: c.published}, CommittedAt: c.recorded}
		assert.Equal(t, c.want, expired.coversInboxRecord(record), name)
	}
	assert.False(t, expired.coversAnswer(schema.PrunedRow("handler", cut)))
	assert.True(t, expired.coversEffect(schema.EffectRow{ReceiptID: "r", CommittedAt: cut}))
	assert.False(t, expired.coversEffect(schema.EffectRow{ReceiptID: "r", CommittedAt: later}))
	assert.False(t, expired.coversEffect(schema.EffectRow{CommittedAt: cut}), "it is pending")
	assert.True(t, expired.coversReceipt(schema.ReceiptRow{CommittedAt: cut}))
	assert.False(t, expired.coversReceipt(schema.ReceiptRow{CommittedAt: later}))
}
