package ack_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func TestTimesWithoutAUnitAreRefused(t *testing.T) {
	for field, change := range map[string]func(c *ack.Contract){
		"Redelivery":     func(c *ack.Contract) { c.Retention.Redelivery = 7 },
		"Evidence":       func(c *ack.Contract) { c.Retention.Redelivery, c.Retention.Evidence = 1, 30 },
		"ProviderWindow": func(c *ack.Contract) { c.Retention.ProviderWindow, c.Retention.AcceptGap = 24, true },
		"MaxInputAge":    func(c *ack.Contract) { c.Effect, c.MaxInputAge = ack.Reproducible, 30 },
	} {
		c := payments()
		change(&c)
		assert.Regexp(t, field+".* unit", c.Validate())
	}
	db := memory.New()
	for _, malformed := range []string{"", "no key"} {
		_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{
			Key: "k", Delivery: "d", Owner: "w", Malformed: malformed, Fingerprints: []ack.Fingerprint{{Version: 1}},
			Terms: ack.Terms{Effect: ack.LocalAtomic, Lease: time.Minute, KeepFor: 30},
		})
		assert.ErrorContains(t, err, "unit")
	}
	_, err := ack.NewGate(db, payments(), ack.Options{KeepRefusals: 30})
	assert.ErrorContains(t, err, "KeepRefusals")
}
