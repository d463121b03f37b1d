<!-- Synthetic: two clusters, and a strategy that nobody knows. -->
<Config>
  <AddCluster><Name>prod</Name><LoadBalancing>CpuUsage</LoadBalancing></AddCluster>
  <AddCluster><Name>Test Ü</Name><LoadBalancing>Astrology</LoadBalancing>
    <AddQvs><Machine>n1</Machine><Weight>100</Weight></AddQvs>
    <AddQvs><Machine>n2</Machine><Weight>50</Weight></AddQvs>
  </AddCluster>
</Config>
