package main

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOutput(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, run(t.Context(), &out))
	assert.Equal(t, `order-1 is shipped: book for payment-1
order-2 is shipped: lamp for payment-2
order-3 has failed: too heavy
stock: 28 of 30, payments: [visa:1999 amex:4500 visa:9000 visa:-9000], parcels: 2
`, out.String())
}
