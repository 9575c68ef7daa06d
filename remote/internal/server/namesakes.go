package server

type namesakes struct{}
