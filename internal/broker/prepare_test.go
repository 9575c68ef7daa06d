package broker_test

import (
	"testing"

	"github.com/countersign/countersign/internal/broker"
	"github.com/stretchr/testify/assert"
)

func TestPreparedHeadersLoseTheReservedNames(t *testing.T) {
	prepared := map[string]int{
		broker.HeaderID: 1, "countersign-key": 2, "COUNTERSIGN-REASON": 3,
		"Traceparent": 4, "tracestate": 5, "Countersign": 6, "tenant": 7,
	}
	untraced := map[string]string{broker.HeaderID: "id"}
	assert.Equal(t, map[string]int{"Traceparent": 4, "tracestate": 5, "Countersign": 6, "tenant": 7},
		broker.WithoutReserved(prepared, untraced))

	traced := map[string]string{broker.HeaderID: "id", broker.HeaderTraceparent: "parent"}
	assert.Equal(t, map[string]int{"Countersign": 6, "tenant": 7}, broker.WithoutReserved(prepared, traced))

	assert.Len(t, prepared, 7)
	assert.NotNil(t, broker.WithoutReserved(map[string]int(nil), nil))
}
