package console

var eraseRoute = route{get: func(*request) (response, error) { return response{}, errNoPage }}
