<!-- Synthetic, as header.xml. -->
<Config>
  <Authentication>
    <Mode>Login</Mode>
    <Type>Ntlm</Type>
    <SafeForwardList><TrustedHost>canary.example</TrustedHost></SafeForwardList>
  </Authentication>
  <GetWebTicket url="/QvAjaxZfc/GetWebTicket.aspx" />
  <AddCluster>
    <Name>usher</Name>
  </AddCluster>
</Config>
