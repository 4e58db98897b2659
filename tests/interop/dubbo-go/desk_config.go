package main

import (
	"os"

	"dubbo.apache.org/dubbo-go/v3/config"
)

// The server API of 3.3.0 cannot export a service without generated code, and 3.3.2 no longer has this API.
func exportDesk(application, port string) {
	config.SetProviderService(&Desk{})
	service := config.NewServiceConfigBuilder().SetInterface("shop.Desk").Build()
	service.Token = "secret"
	must(0, config.Load(config.WithRootConfig(config.NewRootConfigBuilder().
		SetApplication(config.NewApplicationConfigBuilder().SetName(application).Build()).
		AddRegistry("zk", config.NewRegistryConfigBuilder().SetProtocol("zookeeper").SetAddress(os.Args[1]).Build()).
		AddProtocol("dubbo", config.NewProtocolConfigBuilder().SetName("dubbo").SetPort(port).Build()).
		SetProvider(config.NewProviderConfigBuilder().AddService("Desk", service).Build()).
		Build())))
}
