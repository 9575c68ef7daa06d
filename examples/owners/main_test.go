package main

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEachPaymentCountsOnce(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, run(t.Context(), &out))
	assert.Equal(t, `m1 for order-1: handled
m2 for order-2: handled
m3 for order-1: handled
m3 for order-1: handled before
m4 for order-1: refused
sales: 1999 cents
`, out.String())
}
