package once_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"testing"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRefusalHasNoTokenOfAURL(t *testing.T) {
	db := memory.New()
	failure := &url.Error{Op: "Get", URL: "https://maps.example/check?key=secret", Err: errors.New("EOF")}
	for range 2 {
		_, err := once.Do(t.Context(), db, message, func(context.Context, *memory.Tx) (string, error) {
			return "", once.Refuse(fmt.Errorf("fix it at https://shop.example/address: %w", failure))
		})
		var refused *once.RefusedError
		require.ErrorAs(t, err, &refused)
		assert.Equal(t, `fix it at https://shop.example/address: Get "https://maps.example": EOF`, refused.Reason)
	}
}
