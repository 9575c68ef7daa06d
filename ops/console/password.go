package console

import (
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"net/http"
)

var errWrongPassword = errors.New("console: the password is wrong")

// BasicAuth returns options with which the browser asks for a name and a password. Whoever knows the password may see
// everything and act, and the audit log has the name that they have entered. [New] refuses the options of an empty password.
// They may neither erase nor change limits, unless you add [Options.AllowErase] or [Options.AllowLimits]:
//
//	console.New(db, console.BasicAuth(password).AllowErase())
//
// The browser sends the password with each request, so serve the console on localhost, in a private network, or with TLS. To give
// people different rights, set [Options].Authenticate yourself.
func BasicAuth(password string) Options {
	if password == "" {
		return Options{}
	}
	want := sha256.Sum256([]byte(password)) // hashes have one length, so the comparison does not tell that of the password
	return Options{
		Authenticate: func(r *http.Request) (Operator, error) {
			name, entered, _ := r.BasicAuth()
			got := sha256.Sum256([]byte(entered))
			if subtle.ConstantTimeCompare(got[:], want[:]) != 1 {
				return Operator{}, errWrongPassword
			}
			return Operator{Name: name, MayAct: true, MaySeePayloads: true}, nil
		},
		Unauthenticated: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("WWW-Authenticate", `Basic realm="countersign", charset="UTF-8"`)
			http.Error(w, "Sign in with your name and the console's password.", http.StatusUnauthorized)
		}),
	}
}

// AllowErase returns options in which each operator who may act also has [Operator].MayErase. Call it after Authenticate is set.
func (o Options) AllowErase() Options {
	return o.grant(func(operator *Operator) { operator.MayErase = true })
}

// AllowLimits returns options in which each operator who may act also has [Operator].MayChangeLimits. Call it after Authenticate is set.
func (o Options) AllowLimits() Options {
	return o.grant(func(operator *Operator) { operator.MayChangeLimits = true })
}

func (o Options) grant(addRight func(*Operator)) Options {
	authenticate := o.Authenticate
	if authenticate == nil { // New refuses these options
		return o
	}
	o.Authenticate = func(r *http.Request) (Operator, error) {
		operator, err := authenticate(r)
		if err == nil && operator.MayAct {
			addRight(&operator)
		}
		return operator, err
	}
	return o
}
