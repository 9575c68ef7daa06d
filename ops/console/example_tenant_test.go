package console_test

import (
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store/memory"
)

type session struct{ Email, Tenant string }

// sessionOf stands for the sessions of your application.
func sessionOf(r *http.Request) session {
	sessions := map[string]session{"of-ann": {"ann@acme.example", "acme"}, "of-bob": {Email: "bob@shop.example"}}
	cookie, err := r.Cookie("session")
	if err != nil {
		return session{}
	}
	return sessions[cookie.Value]
}

func operatorOf(r *http.Request) (console.Operator, error) {
	return console.Operator{Name: sessionOf(r).Email, MayAct: true}, nil
}

func Example_oneTenant() {
	db := memory.New()
	page, err := console.New(db, console.Options{
		Authenticate: operatorOf,
		Tenant:       func(r *http.Request) string { return sessionOf(r).Tenant }, // "" refuses the request
		ShowsOwner: func(tenant, owner string) bool { // nil shows none
			_, id, _ := strings.Cut(owner, "/") // "booking/acme/17" has the IDPrefix "booking/"
			return strings.HasPrefix(id, tenant+"/")
		},
	})
	if err != nil {
		log.Fatal(err)
	}

	for _, cookie := range []string{"of-ann", "of-bob"} {
		req := httptest.NewRequest(http.MethodGet, "/", nil)
		req.AddCookie(&http.Cookie{Name: "session", Value: cookie})
		res := httptest.NewRecorder()
		page.ServeHTTP(res, req)
		fmt.Println(cookie, res.Code)
	}
	// Output:
	// of-ann 200
	// of-bob 403
}
