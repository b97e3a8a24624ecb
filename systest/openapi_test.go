package systest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// The parts of OpenAPI that docs/openapi.json uses.
type (
	openAPI struct {
		Paths      map[string]map[string]apiOperation
		Components struct {
			Responses map[string]apiBody
			Schemas   map[string]*apiSchema
		}
	}
	apiOperation struct {
		Parameters  []struct{ Name, Example any }
		RequestBody apiBody
		Responses   map[string]apiBody
		Security    []any
	}
	apiBody struct {
		Ref     string `json:"$ref"`
		Content map[string]struct {
			Schema  *apiSchema
			Example any
		}
	}
	apiSchema struct {
		Ref                         string `json:"$ref"`
		Type                        string
		Required                    []string
		Properties                  map[string]*apiSchema
		Items, AdditionalProperties *apiSchema
		OneOf                       []*apiSchema
	}
)

// mismatches lists where v differs from s. Unlike JSON Schema, it also lists fields that s lacks.
func (d *openAPI) mismatches(at string, s *apiSchema, v any) (list []string) {
	switch {
	case s == nil:
		return []string{at + " is not described"}
	case s.Ref != "":
		return d.mismatches(at, d.Components.Schemas[strings.TrimPrefix(s.Ref, "#/components/schemas/")], v)
	case s.Type == "":
		for _, one := range s.OneOf {
			if list = d.mismatches(at, one, v); list == nil {
				break
			}
		}
		return list
	}
	kind := "null"
	switch v := v.(type) {
	case string:
		kind = "string"
	case bool:
		kind = "boolean"
	case float64:
		if kind = "number"; s.Type == "integer" && v == math.Trunc(v) {
			kind = s.Type
		}
	case []any:
		kind = "array"
		for _, item := range v {
			list = append(list, d.mismatches(at+"[]", s.Items, item)...)
		}
	case map[string]any:
		kind = "object"
		for key, value := range v {
			field, ok := s.Properties[key]
			if !ok {
				field = s.AdditionalProperties
			}
			list = append(list, d.mismatches(at+"."+key, field, value)...)
		}
		for _, key := range s.Required {
			if _, ok := v[key]; !ok {
				list = append(list, at+"."+key+" is missing")
			}
		}
	}
	if kind != s.Type {
		list = append(list, fmt.Sprintf("%s is %s, not %s", at, kind, s.Type))
	}
	return list
}

// try sends the example of a route, and holds the answer against the description. It calls meanwhile
// before it reads the body.
func (d *openAPI) try(t *testing.T, network, addr, route string, want int, meanwhile func()) {
	t.Helper()
	method, path, _ := strings.Cut(route, " ")
	op, query := d.Paths[path][method], url.Values{}
	for _, p := range op.Parameters {
		if inPath := fmt.Sprintf("{%v}", p.Name); strings.Contains(path, inPath) {
			path = strings.Replace(path, inPath, fmt.Sprint(p.Example), 1)
		} else if p.Example != nil {
			query.Set(fmt.Sprint(p.Name), fmt.Sprint(p.Example))
		}
	}
	var body []byte
	var wrong []string
	if c, ok := op.RequestBody.Content["application/json"]; ok {
		body, wrong = must1(json.Marshal(c.Example))(t), d.mismatches("request", c.Schema, c.Example)
	}
	req := must1(http.NewRequestWithContext(limited(t, grantTime), strings.ToUpper(method), "http://lockerd"+path+"?"+query.Encode(), bytes.NewReader(body)))(t)
	if want != http.StatusUnsupportedMediaType {
		req.Header.Set("Content-Type", "application/json")
	}
	web := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial(network, addr) }}
	resp := must1(web.RoundTrip(req))(t)
	defer resp.Body.Close()
	meanwhile()
	described := op.Responses[strconv.Itoa(resp.StatusCode)]
	if name, ok := strings.CutPrefix(described.Ref, "#/components/responses/"); ok {
		described = d.Components.Responses[name]
	}
	media, _, _ := strings.Cut(resp.Header.Get("Content-Type"), ";")
	content, ok := described.Content[media]
	var answer any
	if strings.HasSuffix(media, "json") {
		must(t, json.NewDecoder(resp.Body).Decode(&answer))
		wrong = append(wrong, d.mismatches("answer", content.Schema, answer)...)
	}
	if !ok || resp.StatusCode != want || wrong != nil {
		t.Errorf("%s at %s: got %d %s (described: %v), want %d; mismatches %q in %v", route, addr, resp.StatusCode, media, ok, want, wrong, answer)
	}
}

func TestNodesAnswerAsOpenAPIDescribes(t *testing.T) {
	var d openAPI
	must(t, json.Unmarshal(must1(os.ReadFile("../docs/openapi.json"))(t), &d))
	routes := map[string]apiOperation{}
	for path, methods := range d.Paths {
		for method, op := range methods {
			routes[method+" "+path] = op
		}
	}
	// Nothing can show that the holder of the example has ended, so its break needs "now".
	breaking := routes["post /v1/break"].Parameters
	for i := range breaking {
		if breaking[i].Name == "now" {
			breaking[i].Example = true
		}
	}
	f := start(t, farm.Options{Servers: 3, Agents: 1})
	server, agent := f.Nodes[0], f.Nodes[3]
	testwait.Within(t, grantTime, "the latest format", func() error {
		if s, err := server.Status(t.Context()); err != nil || s.Format < schema.LatestFormat {
			return fmt.Errorf("format %d, %v", s.Format, err)
		}
		return nil
	})
	newUser(t, f).start(agent, "lockersh --lock nightly --log log -- echo done").want(0, "")
	nothing := func() {}
	readAll := func() {
		for route := range routes {
			if strings.HasPrefix(route, "get ") && route != "get /v1/events" {
				d.try(t, "unix", server.Admin(), route, http.StatusOK, nothing)
				d.try(t, "unix", agent.Admin(), route, http.StatusOK, nothing)
			}
		}
	}
	readAll()
	d.try(t, "tcp", agent.HTTP(), "get /v1/events", http.StatusOK, func() {
		must(t, connect(t, server.Client()).lock("ann", "build", grantTime))
	})
	must(t, connect(t, server.Client()).send("user bob\nlocks build\nblock 1\nLOCK\n\n"))
	for _, route := range slices.Sorted(maps.Keys(routes)) {
		if routes[route].Security != nil {
			d.try(t, "tcp", server.HTTP(), route, http.StatusForbidden, nothing)
		}
		if route == "post /v1/vacate" {
			must1(server.AdminAPI().Pause(t.Context(), api.PauseRequest{Scope: api.ScopeHost, Name: "host17"}))(t)
		}
		if strings.HasPrefix(route, "post ") {
			readAll()
			d.try(t, "unix", server.Admin(), route, http.StatusUnsupportedMediaType, nothing)
			want := http.StatusOK
			if route == "post /v1/tokens" { // no example can have this cluster's key and today's date
				want = http.StatusConflict
			}
			d.try(t, "unix", server.Admin(), route, want, nothing)
		}
	}
}
