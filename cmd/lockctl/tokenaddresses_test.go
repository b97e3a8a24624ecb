package main

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

func TestTokenFileHasTheHTTPPortsOfItsServers(t *testing.T) {
	for _, c := range []struct {
		servers, http, given, want string
		isUnknown                  bool
	}{
		{servers: "a b", given: "x"},
		{servers: "a b", http: "127.0.0.1:1755"},
		{servers: "a b", http: "localhost:80 https://a:80/", want: "https://a:80/"},
		{servers: "a b", http: "a:80 b:81", given: "a,b", want: "a:80 b:81"},
		{servers: "a b", http: "front:80", given: "b", want: "front:80"},
		{servers: "a b", http: "a:80 http://b:80", given: "x:7,x:8,[fd00::1]:7", want: "x:80 [fd00::1]:80"},
		{servers: "a b", http: "a:80 b:81", given: "a,y", want: "a:80"},
		{servers: "127.0.0.1:7", http: "127.0.0.1:80 127.0.0.1:81", given: "127.0.0.1:7", want: "127.0.0.1:80 127.0.0.1:81"},
		{servers: "a b", http: "a:80 b:81", given: "x,y", isUnknown: true},
		{servers: "a b", http: "localhost:80", isUnknown: true},
	} {
		got, err := addressesFor(c.given, clientconfig.Config{Servers: strings.Fields(c.servers), HTTP: strings.Fields(c.http)})
		if err != nil || strings.Join(got.http, " ") != c.want || got.isHTTPUnknown != c.isUnknown {
			t.Errorf("%+v: got %+v, %v", c, got, err)
		}
	}
}
