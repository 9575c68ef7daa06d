package console_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestBasicAuthNeedsANameAndThePassword(t *testing.T) {
	db := memory.New()
	defer db.Close()
	_, err := console.New(db, console.BasicAuth(""))
	require.ErrorIs(t, err, countersign.ErrMalformed)

	page, err := console.New(db, console.BasicAuth("secret"))
	require.NoError(t, err)
	for _, c := range []struct {
		name, password string
		isAdmitted     bool
	}{{"ada", "secret", true}, {"ada", "Secret", false}, {"ada", "", false}, {"", "secret", false}, {"", "", false}} {
		request := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil)
		if c.name != "" || c.password != "" {
			request.SetBasicAuth(c.name, c.password)
		}
		response := httptest.NewRecorder()
		page.ServeHTTP(response, request)
		if c.isAdmitted {
			assert.Equal(t, http.StatusOK, response.Code)
			assert.Contains(t, response.Body.String(), "ada")
		} else {
			assert.Equal(t, http.StatusUnauthorized, response.Code, c)
			assert.Contains(t, response.Header().Get("WWW-Authenticate"), "Basic", c)
		}
	}
}
