package rules_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ack/rules"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRetentionNeverShrinks(t *testing.T) {
	for _, row := range []struct{ stored, asked, want time.Duration }{{day, 2 * day, 2 * day}, {day, time.Hour, day}, {day, 0, 0}, {0, day, 0}} {
		known := olderRecord(ack.ExternalWithKey)
		known.Terms.KeepFor = row.stored
		req := redelivery(known)
		req.Terms.KeepFor = row.asked
		r, _, err := rules.Admit(&known, req, received)
		require.NoError(t, err)
		assert.Equal(t, row.want, r.Terms.KeepFor, row)
		assert.Equal(t, row.want == 0, r.ExpiresAt.IsZero(), row)
	}
}

// A publication that was refused must not become new when the record goes.
func TestRefusedPublicationKeepsTheRecord(t *testing.T) {
	for want, other := range map[ack.Refusal]ack.Fingerprint{ack.Conflict: ack.FingerprintOf(1, "other"), ack.OtherVersion: {Version: 2}} {
		known := olderRecord(ack.ExternalWithKey)
		req := redelivery(known)
		req.Fingerprints = []ack.Fingerprint{other}
		req.PublishedAt = received.Add(time.Hour)
		r, refused, err := rules.Admit(&known, req, req.PublishedAt)
		require.NoError(t, err)
		assert.Equal(t, want, refused)
		assert.Equal(t, req.PublishedAt.Add(day), r.ExpiresAt)
	}
}
