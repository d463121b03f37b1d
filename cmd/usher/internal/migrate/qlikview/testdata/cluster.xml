<?xml version="1.0" encoding="utf-8"?>
<!-- Synthetic: made for this test of what is known of the format. No installation is behind it. -->
<Config>
  <Logging>
    <Level>Medium</Level>
  </Logging>
  <AccessPoint>
    <Theme secret="canary">canary</Theme>
    <AddCluster>
      <Name>MyCluster</Name>
      <LoadBalancing>LoadedDocument</LoadBalancing>
      <AddQvs>
        <Machine>QVS1</Machine>
        <Port>4747</Port>
        <LinkMachineName>qvs1</LinkMachineName>
        <AlwaysTunnel>False</AlwaysTunnel>
        <ProxyMode>True</ProxyMode>
        <Weight>1</Weight>
        <Username />
        <Password>Encrypted=canary==</Password>
      </AddQvs>
      <AddQvs>
        <Machine>10.0.0.2</Machine>
        <Port>4747</Port>
        <LinkMachineName>reports.example.com</LinkMachineName>
        <AlwaysTunnel>False</AlwaysTunnel>
        <ProxyMode>True</ProxyMode>
        <Weight>3</Weight>
        <Username>canary</Username>
        <Password>Encrypted=canary==</Password>
      </AddQvs>
      <AddQvs>
        <Machine>qvs3.example.com</Machine>
        <Weight>2</Weight>
        <Tuning><Depth>canary</Depth></Tuning>
      </AddQvs>
    </AddCluster>
  </AccessPoint>
</Config>
