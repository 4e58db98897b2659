package main

import (
	"strconv"

	"dubbo.apache.org/dubbo-go/v3"
	"dubbo.apache.org/dubbo-go/v3/protocol"
	"dubbo.apache.org/dubbo-go/v3/server"
)

func exportDesk(application, port string) {
	srv := must(instance(application, dubbo.WithProtocol(protocol.WithDubbo(), protocol.WithPort(must(strconv.Atoi(port))))).NewServer())
	must(0, srv.Register(&Desk{}, nil, server.WithInterface("shop.Desk"), server.WithToken("secret")))
	go func() { must(0, srv.Serve()) }()
}
