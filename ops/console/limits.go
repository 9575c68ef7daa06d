package console

var limitsRoute = route{get: func(*request) (response, error) { return response{}, errNoPage }}
