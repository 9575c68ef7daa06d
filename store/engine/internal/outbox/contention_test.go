package outbox

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestPageIsBoundedAndShrinksWithoutCollisions(t *testing.T) {
	var c contention
	small := c.pageSize(10)
	for range 100 {
		c.note(true)
	}
	assert.Equal(t, small+maxExtraRows, c.pageSize(10))
	for range 50 {
		c.note(false)
	}
	assert.Equal(t, small, c.pageSize(10))
}
